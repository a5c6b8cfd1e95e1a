"""Stage 5 of prediction: what a node does with its predictions.

`scheduler` prefetches candidates from the origin. They are paid from `prefetch_budget`, wait in
`prefetch_queue`, and reach the engine through `fetcher`. In a cluster, `owner_relay` passes each
candidate to the node that owns its key.

`speculation_rules` passes predictions to browsers, and names only the pages that `cached_pages`
finds. `warming` fetches the URLs that an operator names.
"""
