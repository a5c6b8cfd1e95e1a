"""Keeps the pages of a site cached and current, by checking its origin for changes.

A *check* is a background request for a page, for which no client waits. A client's request, such as
an editor's save, is only a *hint* that the site has changed, and never removes a page. Only the
origin's responses are *evidence* of a change. A wrong, forged or lost hint therefore costs only a
few background requests or a short delay. One node of each region, the site's *watcher*, schedules
the checks. A site with `[site.checks]` follows five rules:

1. **Probe** (`probes`). Fetch the sitemap and the front page every 10 to 50 s.
2. **Hint** (`plan`). After a write request with a session, probe again, check the pages that
   logged-in users open, and start a sweep (rule 4).
3. **Evidence** (`plan`). If the sitemap or a page that it lists has changed, or if the probe gets
   new `validators`, check the pages with new sitemap entries and start a sweep. Differences such as
   a nonce start no sweep, but any different byte replaces the page's cached copies. A page's
   headers count too.
4. **Sweep** (`sweeps`). Check the sitemap's pages, the most visited first. Mark everything else as
   outdated by advancing the site's `cutoffs`, the times before which a cached copy must be
   revalidated. Repeat that after 30 s. If the checks show a `site_wide` change, such as a new menu,
   the sitemap's pages are outdated too. Saves, evidence and differences that look like a counter
   have separate `accounts` of origin time for their sweeps. Apart from sweeps, each of the `pages`
   is checked at its own interval.
5. **Serve** (`plan`). Revalidate a copy from before its cutoff, whatever its TTL. While the last
   probe is recent, serve any other copy of a checked page at once, even after a TTL that a rule has
   supplied. The origin's own TTL is never extended. Keep serving a file that the origin has removed
   until all pages are outdated. The watcher sends its list of pages and its cutoffs to each node,
   and the engine then decides by itself.

The parts are:

- `rules` has the five rules, and `audience`, which chooses the host and the `Vary` variant to
  request. It does no I/O.
- `watching` runs the rules. `watcher` schedules a site's checks, and `checker` executes each one on
  the node that is responsible for the page's cache key. `observer` turns each node's requests and
  fetches into `messages`. `relay` carries those to the watcher, and carries the watcher's orders to
  remove old copies and its list for `serving` to the other nodes. Each node keeps the `histories`
  of its sites, so that cutoffs survive a failover and a restart.
- `sitemaps` reads the pages that a site lists.
- `comparison` decides whether a page with different bytes or headers has really been edited.
- `sending` sends all background requests, including prefetches. They wait in their site's `queue`,
  are charged to its `budget` or its `prefetch_budget` of origin time, and `pause` while its origin
  fails. The sites of one origin share its rate limit (`pace`) and its limit on concurrent
  prefetches (`origin_load`).

`feature` connects all this to a node, and needs no other feature except purging. `page_views`
measures the effect on visitors, and `routes` serves the admin API with the schemas of `status`.
The simulator in tests/features/freshness/sim tests that changes appear within the times that
docs/guides/caching/background-checks.md promises.
"""
