"""The admin port: dashboard, health checks, Prometheus metrics and the JSON admin API.

`server` runs uvicorn on the node's event loop, and `app` builds the Starlette application. Each
endpoint module (`node_status_routes`, `purge_routes`, `explain_routes`, `membership_routes`,
`config_revision_routes`, ...) declares its endpoints as `api.endpoint_declaration.Operation`
objects, with JSON types from `schemas`. `authorization` and `session_store` implement access
control, and `static_files` serves the dashboard.

The package accesses the node only through the `app.NodeView` protocol. It handles no client
traffic, so a web framework is fast enough (docs/development/decisions/0001-dependencies.md).
"""
