"""The last stage of prediction: prefetching from the origin, and advising browsers to prefetch.

A *candidate* is a URL that a client is likely to request soon. `scheduler` prefetches a candidate
from the origin if `admission` finds it likely enough to justify the cost. Most candidates come from
the predictors. `listed_links` adds linked pages from the sitemap, and `purge_matching` adds popular
pages that were purged. In a cluster, `owner_relay` passes each candidate to the one node that
fetches its key from the origin.

*Refresh-ahead* revalidates popular objects shortly before they expire. `expiry` selects them from
their `request_history`, and `expiring_objects` connects it to the cache. Prefetches and refreshes
both wait in their site's queue in `neuro.features.freshness`, which limits the origin time that
they may use.

`speculation_rules` computes the list of pages that a browser should prefetch. It names only public
pages, which `cached_pages` finds. The engine caches that list as a `rule_file`, and
`visitors` learns which of the prefetched pages were opened. `main_images` makes browsers load the
main images of the likeliest pages too. `page_rules` keeps both from revealing a page that a site
rule denies to some clients.
"""
