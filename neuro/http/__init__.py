"""HTTP and HTTP caching semantics as pure functions.

`caching` covers storability, freshness, validation and Vary. `content` covers ranges and digests,
and `proxying` covers the headers that a proxy adds or removes. `headers` and `dates` parse the
basic syntax. Most of these modules are typed wrappers for the functions in zig/src/http.

Nothing here does I/O or reads a clock or configuration: times and limits are arguments.
`neuro.cache` combines these rules into decisions about requests.

Source: RFC 9110, 9111, 9209, 9211, 9213, 9530, 9875, 5861, 8246, 8586, and Surrogate-Control.
"""
