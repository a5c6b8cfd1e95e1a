"""The HTTP syntax and semantics that the node's Python code needs, as pure functions.

`caching` covers directives, freshness, entity tags and Vary, and `proxying` the headers that a
proxy adds or ignores. `headers` and `dates` parse the basic syntax. Most of these modules are typed
wrappers for the functions in zig/src/http, which the engine applies to requests.

Nothing here does I/O or reads a clock or configuration: times and limits are arguments.
"""
