"""Python bindings of the engine. Requests are served by the Zig code in zig/src, not here.

From Python to the engine and back:

1. `settings` configures the engine, and `neuro.abi` has its generated functions and messages.
2. `event_dispatcher` reads its events. It passes on `queries`, and the requests for the node's own
   endpoints.
3. Each such request is a `client_exchange`. `request_handler_wrapper` guarantees it one response,
   possibly from `synthetic_responses`. `background_tasks` tracks the work that outlives it.
4. After a response, the engine writes the `access_log`, and `access_log_feed` passes its records to
   subscribers. It also wakes an idle node. `request_spans` describes the request for tracing.
5. `work_budget` limits the cost of statistics, and `cpu_budget` that of learning. The results
   return to the engine as `learned_values` and `background_fetches`.

`dry_run` predicts how the engine would handle a request, which `explain_query` parses and
`internal_request_info` describes. `cache_locks` and `buffer_memory_monitor` read the engine's
state.

`storage` wraps the slab, `cache` the cache keys and stored responses, and `http` the HTTP parsers
and caching rules. When the cache size changes, zig/src/arena/arena.zig resizes the file, and
zig/src/slab/maintenance/resize.zig moves the uploads.
"""
