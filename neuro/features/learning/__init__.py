"""Prediction and learning: what a node prefetches, keeps and serves stale.

Prediction is one pipeline of five stages. `predictor` has the first four, and `pipeline` connects
all of them:

1. `sessions` groups the engine's access records, one per request, by client. Only anonymous
   requests for public, cached URLs count. The same sessions are published to the cluster, as
   training data.
2. `counts` records which URLs follow each other. A URL or a click is not used until two clients
   have requested it, since it may be private. The counts survive a restart.
3. `candidates` proposes up to 24 next pages for each page view, from the counts, the page's own
   links and similar URLs. A hand-written formula, the *hand rule*, scores them. This stage also
   proposes subresources, and the next item of a sequence, such as the next video segment.
4. `gpt` gives each of those pages its probability. The model is a GPT-2 whose tokens describe page
   views instead of naming URLs, so its pretrained weights work on any site from the first visitor.
   The hand rule decides instead while `recent_gain` shows that the model is worse.
5. `actions` uses the result. It prefetches from the origin, within a budget of origin time. In a
   cluster, only the node that owns a key does so. It also names the next pages in the browser's
   speculation rules, and their main images in `Link` headers.

The per-request work of the first three stages is in Cython (_core/navigation.pyx). It runs in short
time slices on the event loop, never on the engine's threads, so no request waits for it. Pages are
parsed in a separate process (`neuro.edge.parsing`). All learning shares one CPU budget
(`neuro.engine.cpu_budget`), and does less per request as that is used up. `site_loads` keeps a busy
site from causing this for quiet ones.

`actions` also revalidates popular objects before they expire. All of its requests wait in the
queues of the freshness feature, which learning reaches through `freshness_interface`.

`ppo` has the reinforcement learning of per-object decisions. `eviction` trains the network that
decides which objects the engine stores and evicts. `stale` supports the *staleness budget*, with
which the engine serves expired objects without a wait, as long as few of them have changed.

`make models` makes the shipped weights, and `train` runs the jobs that adapt them to a site.
`train.service` starts those automatically. Jobs are separate processes, so a node never imports
torch.

`feature` and `training_feature` connect all of this to a node. `routes` and `model_routes` serve
the admin API, in the schemas of `status`. For the Learning page, `training_feature` reports on each
node with `navigation_report`, and web/src/logic/learning_report.ts merges the reports.
"""
