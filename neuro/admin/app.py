"""The ASGI application of the admin port: routes, security headers and host checks.

Requests that change state need a token or a custom header that a cross-origin page cannot send, so
a malicious page cannot make a browser reload a node (CSRF). The socket is managed by `server`.
"""

import asyncio
from collections.abc import Callable, Container

from fastapi import FastAPI, Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from neuro.admin import (
    access_log_routes,
    advice_routes,
    cache_inspection_routes,
    config_revision_routes,
    dashboard_event_stream,
    explain_routes,
    membership_routes,
    node_status_routes,
    prediction_model_routes,
    prediction_routes,
    purge_routes,
    request_history_routes,
    session_routes,
    site_form_routes,
    tuning_routes,
    warming_routes,
)
from neuro.admin.authorization import PROBES, error_response
from neuro.admin.openapi import make_document
from neuro.admin.routing import Access, Json, Router
from neuro.admin.session_store import SessionStore
from neuro.admin.static_files import make_static_routes
from neuro.engine.http.hostname_classification import is_allowed_host
from neuro.server.reports.node_status import describe_live

_CONTENT_SECURITY_POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    b"img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
_SECURITY_HEADERS = (
    (b"content-security-policy", _CONTENT_SECURITY_POLICY),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
)
_HOST_NOT_ALLOWED = (
    "host name not allowed on the admin port: use the node's IP address, or allow the "
    "name with `--set admin.names=NAME`"
)
_NO_STORE = (b"cache-control", b"no-store")


_MODULES = (
    node_status_routes,
    config_revision_routes,
    site_form_routes,
    dashboard_event_stream,
    access_log_routes,
    request_history_routes,
    advice_routes,
    explain_routes,
    cache_inspection_routes,
    purge_routes,
    warming_routes,
    prediction_routes,
    tuning_routes,
    prediction_model_routes,
    membership_routes,
    session_routes,
)

router = Router()


@router.route("GET", "/api/v1/openapi.json", Access.PUBLIC)
async def get_api_description(request: Request) -> Json[dict[str, object]]:
    """Get this API description as an OpenAPI 3.1 document."""
    return Json(await asyncio.to_thread(make_document, request.app))


def make_app() -> FastAPI:
    """Build the application that serves the dashboard and the admin API.

    It handles requests once its `state` has the node's `services` and `tokens`.
    """
    app = FastAPI(
        openapi_url=None,  # Also disables the documentation pages, which load third-party scripts.
        telemetry={"tracing": False, "metrics": False, "logs": False, "auto_configure": False},
    )
    app.router.routes += make_static_routes()
    for each in (*(module.router for module in _MODULES), router):
        app.router.routes += each.routes
    app.state.sessions = SessionStore()
    app.state.live_feed = dashboard_event_stream.LiveFeed(lambda: describe_live(app.state.services))
    app.state.search_lock = asyncio.Lock()
    app.state.rankings = {}
    return app


class SecurityMiddleware:
    """ASGI middleware that adds security headers and checks `Origin` and `Host`.

    Args:
        get_allowed_hosts: Returns the lowercase host names that requests may use, in addition to
            the built-in ones. Other names are rejected to prevent DNS rebinding.
        is_loopback: Whether the admin port is bound to a loopback address.
    """

    def __init__(
        self, app: ASGIApp, get_allowed_hosts: Callable[[], Container[str]], *, is_loopback: bool
    ) -> None:
        self._app = app
        self._get_allowed_hosts = get_allowed_hosts
        self._is_loopback = is_loopback

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = [*message["headers"], *_SECURITY_HEADERS]
                if all(name != b"cache-control" for name, _ in headers):
                    headers.append(_NO_STORE)
                message["headers"] = headers
            await send(message)

        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        headers = dict(scope["headers"])
        host = headers.get(b"host", b"").decode("latin-1")
        origin = headers.get(b"origin")
        if origin is not None and origin.partition(b"://")[2].decode("latin-1") != host:
            rejection = error_response(
                403,
                "cross_origin",
                "cross-origin request rejected: the `Origin` header does not match the "
                "`Host` header. Behind a reverse proxy, forward `Host` unchanged",
            )
            await rejection(scope, receive, send_with_headers)
            return
        is_probe = scope["path"] in PROBES
        if not is_probe and not is_allowed_host(
            host, self._get_allowed_hosts(), is_loopback=self._is_loopback
        ):
            rejection = error_response(421, "host_not_allowed", _HOST_NOT_ALLOWED)
            await rejection(scope, receive, send_with_headers)
            return
        if scope["method"] == "HEAD":  # FastAPI does not route it like GET. uvicorn drops the body.
            scope = {**scope, "method": "GET"}
        await self._app(scope, receive, send_with_headers)
