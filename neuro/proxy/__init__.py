"""The slow path: Python's handling of the requests that the edge engine does not serve itself.

`engine_event_dispatcher` receives requests from the engine and runs one task for each, with a
`client_exchange.ClientExchange` for the response. `router` selects the site from `site_table` and
applies access rules. `site_handler` looks up the cache and executes the plans of `neuro.cache`:
`origin_fetch` requests the origin, `cache_fill` stores the response, `collapsed_requests` shares
one fetch among concurrent misses, and `passthrough` proxies uncacheable traffic.

`background_revalidation` and `prefetch_fetcher` send requests for which no client waits, and
`synthetic_responses` generates errors and redirects.
"""
