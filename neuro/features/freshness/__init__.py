"""Keeps the pages of a site cached and current, by watching its origin.

A request is only a hint. Only the origin's responses are evidence, and a hint never removes a page.
A wrong, forged or lost hint therefore costs a few background requests or a short delay. A *check*
is a request for a page for which no client waits. A site with `[site.checks]` follows five rules:

1. **Probe** (`probes`). Fetch the sitemap and the front page every 10 to 50 s.
2. **Hint** (`plan`). After a write request with a session, probe again, check the pages that
   logged-in users open, and start a sweep.
3. **Evidence** (`plan`). If a listed page, the sitemap or their `validators` differ, check the
   named pages and start a sweep. The comparison decides only whether to sweep. The bytes decide
   which copies are replaced.
4. **Sweep** (`sweeps`). Check the listed pages in order of demand, and make everything else
   outdated by advancing the site's `cutoffs`. Repeat that after 30 s. If the checks show a
   `site_wide` change, the listed pages are outdated too. Saves, evidence and noise have separate
   `accounts`. Apart from that, each of the `pages` is checked at its own interval.
5. **Serve** (`plan`). Revalidate a copy from before its cutoff, whatever its TTL. While the last
   probe is recent, serve any other copy of a checked page at once, also after its TTL. The watcher
   publishes its pages and cutoffs to each node, and the engine decides by itself.

The parts are:

- `rules` has the five rules, and `audience`, which chooses the host and variant. It does no I/O.
- `watching` runs them. One node of each region has a site's `watcher`. The owner of a page's key
  executes its check in `checker`. `observer` turns each node's requests and fetches into
  `messages`, and `relay` carries those, the watcher's orders and its list for `serving`. Each node
  keeps the `histories` of its sites, so that cutoffs survive a failover and a restart.
- `sitemaps` reads the pages that a site lists.
- `comparison` decides whether the content of a page has changed.
- `sending` is the one path of all background requests, also those of prediction. They wait in their
  site's `queue`, are paid from its `budget`, and obey its `pause`. The sites of one origin share
  its `pace` and `origin_load`.

`feature` connects all this to a node, and needs no other feature but purging. `page_views`
measures the effect on visitors, and `routes` serves the admin API in the schemas of `status`.
tests/features/freshness/sim holds all parts to the promise of
docs/guides/caching/background-checks.md.
"""
