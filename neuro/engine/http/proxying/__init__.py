"""The headers that a proxy adds, removes or ignores.

`forwarding_headers` describes the client of an origin request, and
`request_header_classification`, `ignored_cookies` and
`implicit_vary` determine which request headers can affect a response.
"""
