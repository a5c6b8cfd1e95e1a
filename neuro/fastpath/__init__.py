"""Python's side of the fast path, on which the Zig engine handles common misses by itself.

For a new kind of request or response, the engine makes one upcall to Python and caches the result
as a template (`request_templates`, `response_templates`). `engine_event_handler` handles the
engine's events. `shadow_check` re-evaluates a sample of fast-path misses in Python, and
`mismatch_suspensions` tracks where the fast path is temporarily disabled.
"""
