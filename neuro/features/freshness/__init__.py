"""Keeps the pages of a site cached and current, by watching its origin.

A request is only a hint. Only the origin's responses are evidence, and a hint never removes a page.
A wrong, forged or lost hint therefore costs a few background requests or a short delay. A *check*
is a request for a page for which no client waits. A site with `[site.checks]` follows five rules:

1. **Probe** (`probes`). Revalidate the sitemap and the front page every 10 to 50 s.
2. **Hint** (`plan`). After a write request with a session, probe again, check the pages that
   logged-in users open and those that visitors get, and start a sweep.
3. **Evidence** (`plan`). If a stable, listed page or the sitemap differs, check the named pages and
   start a sweep. Replace each changed page on all nodes.
4. **Sweep** (`sweeps`). Check the pages in order of demand, until 30 in a row are unchanged. Apart
   from that, each of the `pages` is checked at its own interval.
5. **Serve** (`plan`). While the last probe is recent, serve a checked page at once, also after its
   TTL.

These four modules do no I/O, and the simulation in bench/freshness runs them too. One node of each
region runs the plan in a `watcher`, for the host and the variant that `audience` chooses, and reads
the `sitemap`. The owner of a page's key executes its check in `checker`, where `page_comparer`
decides whether the content has changed. `observer` turns each node's requests and fetches into
`messages`, which `relay` passes to the watcher. `saved_sites` keeps some state across restarts.

All background requests, also those of prediction, take one path. They wait in their site's `queue`
and are paid from its `budget` of origin time. `sender` starts them when the origin's `pace` and
`origin_load` allow it.

`feature` connects all this to a node, and needs no prediction. `page_views` measures the effect on
visitors, and `routes` serves the admin API in the schemas of `status`.
"""
