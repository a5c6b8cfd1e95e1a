"""Overload protection: an adaptive concurrency limit and a priority queue per origin.

`concurrency_limit` detects overload and computes the limit. `admission` assigns the slots, in the
order that `priority_classifier` derives from `client_history` and `verified_bots`. Shed requests
get a 503 from `waiting_page` and have priority when they retry, so no client is locked out.
`admission_registry` holds a node's controllers, and `feature` connects them to the edge.
"""
