"""The ASGI application of the admin port: routes, security headers and host checks.

Requests that change state need a token or a custom header that a cross-origin page cannot send, so
a malicious page cannot make a browser reload a node (CSRF). The socket is managed by `server`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from starlette.applications import Starlette

from neuro.admin.access_log_routes import LogView, list_log_operations
from neuro.admin.api.endpoint_declaration import Operation, make_routes
from neuro.admin.api.openapi import make_openapi_operation
from neuro.admin.authorization import error_response
from neuro.admin.cache_inspection_routes import (
    InspectionView,
    list_inspection_operations,
    list_site_operations,
)
from neuro.admin.config_revision_routes import RevisionsView, list_revision_operations
from neuro.admin.dashboard_event_stream import LiveView, list_live_operations
from neuro.admin.explain_routes import ExplainView, list_explain_operations
from neuro.admin.membership_routes import (
    MembersView,
    list_members_operations,
    list_topology_operations,
)
from neuro.admin.node_status_routes import HealthView, list_health_operations, list_node_operations
from neuro.admin.overload_routes import OverloadView, list_overload_operations
from neuro.admin.prediction_model_routes import ModelsView, list_model_operations
from neuro.admin.prediction_routes import PredictionView, list_prediction_operations
from neuro.admin.purge_routes import PurgeView, list_purge_operations
from neuro.admin.session_routes import list_session_operations
from neuro.admin.session_store import SessionStore
from neuro.admin.static_files import make_static_routes
from neuro.admin.tuning_routes import PolicyView, list_policy_operations
from neuro.http.hostname_classification import is_allowed_host

if TYPE_CHECKING:
    from collections.abc import Callable, Container

    from starlette.types import ASGIApp, Message, Receive, Scope, Send

    from neuro.http.bearer_auth import Tokens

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
    "name with `--admin-names NAME`"
)
_PROBES = ("/healthz", "/readyz", "/readyz/store")
"""Paths exempt from the host check: load balancers use any host name, and the responses reveal
nothing sensitive.
"""
_NO_STORE = (b"cache-control", b"no-store")


class NodeView(
    HealthView,
    InspectionView,
    OverloadView,
    LiveView,
    LogView,
    ExplainView,
    PredictionView,
    PolicyView,
    PurgeView,
    MembersView,
    Protocol,
):
    """The complete node interface that the admin API uses. It responds from in-memory state."""

    @property
    def models(self) -> ModelsView | None:
        """The interface to trained prediction models, or None if prediction is disabled."""
        ...

    @property
    def revisions(self) -> RevisionsView | None:
        """The interface to the cluster configuration, or None if the node uses a local one."""
        ...


def list_operations(view: NodeView, tokens: Tokens) -> list[Operation]:
    """Return all operations of the admin API, including the OpenAPI endpoint."""
    operations = [
        *list_health_operations(view),
        *list_node_operations(view),
        *list_revision_operations(lambda: view.revisions),
        *list_live_operations(view),
        *list_log_operations(view),
        *list_explain_operations(view),
        *list_inspection_operations(view),
        *list_site_operations(view),
        *list_overload_operations(view),
        *list_purge_operations(view),
        *list_prediction_operations(view),
        *list_policy_operations(view),
        *list_model_operations(lambda: view.models),
        *list_members_operations(view),
        *list_topology_operations(view),
        *list_session_operations(tokens),
    ]
    return [*operations, make_openapi_operation(operations)]


def make_app(
    view: NodeView,
    *,
    is_loopback: bool,
    tokens: Tokens,
    get_allowed_hosts: Callable[[], Container[str]],
) -> ASGIApp:
    """Build the ASGI application that serves the dashboard and the admin API.

    Args:
        view: The node.
        is_loopback: Whether the admin port is bound to a loopback address.
        tokens: The bearer tokens that authorize changes and non-local requests.
        get_allowed_hosts: Returns the lowercase host names that requests may use, in addition to
            the built-in ones. Other names are rejected to prevent DNS rebinding.
    """

    operations = list_operations(view, tokens)
    app = Starlette(routes=[*make_static_routes(), *make_routes(operations, tokens)])
    app.state.sessions = SessionStore()
    return _SecurityMiddleware(app, get_allowed_hosts, is_loopback=is_loopback)


class _SecurityMiddleware:
    """ASGI middleware that adds security headers and checks `Origin` and `Host`."""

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
        is_probe = scope["path"] in _PROBES
        if not is_probe and not is_allowed_host(
            host, self._get_allowed_hosts(), is_loopback=self._is_loopback
        ):
            rejection = error_response(421, "host_not_allowed", _HOST_NOT_ALLOWED)
            await rejection(scope, receive, send_with_headers)
            return
        await self._app(scope, receive, send_with_headers)
