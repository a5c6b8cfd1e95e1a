"""Background checks: the requests that keep cached objects usable and current.

A *check* fetches or revalidates a URL for which no client waits. Each site with `[site.checks]` has
one `queue` of them, which is paid from an `origin_budget` and sent one at a time. It is filled by:

- `site_plan`, with the pages that have no copy or whose `change_risk` is too high;
- `expiry`, where the PPO agent selects popular objects that are about to expire;
- `listed_links`, where GPT-2 ranks the uncached links of the pages being viewed;
- `edits`, after the write requests that `write_history` has learned to trust, and after purges.

`listing` decides from the `sitemap` which pages may be requested at all. `site_checker` sends the
requests, `coordination` limits them across a cluster, and `service` connects all this to a node.

A site without `[site.checks]` has only the checks at expiry and after purges. They are sent as
prefetches, within the limits of `neuro.features.learning.actions.prefetch_budget`.
"""
