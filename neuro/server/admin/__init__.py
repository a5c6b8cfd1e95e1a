"""The admin port: dashboard, health checks, Prometheus metrics and the JSON admin API.

`server` runs uvicorn on the node's event loop, and `app` builds the FastAPI application. It has
the routes of all features, and those of the `*_routes` modules, which concern the node as a whole.
`neuro.edge.api` authorizes and validates every request, and `static_files` serves the dashboard.

The port handles no client traffic, so a web framework is fast enough
(docs/development/decisions/0001-dependencies.md).
"""

import os

# FastAPI imports the OpenTelemetry API, which fails if this variable names a plugin that is not
# installed. Some platforms set it for every container. The node's own tracing does not read it.
os.environ.pop("OTEL_PROPAGATORS", None)
