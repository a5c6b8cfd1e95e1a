"""The response headers and the host checks that apply to every request on the admin port."""

from collections.abc import Callable
from email.utils import formatdate

from starlette.requests import HTTPConnection
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from neuro.edge.api.authorization import error_response, is_from_edge, is_open_probe
from neuro.engine.http.hostname_classification import host_of, is_allowed_host
from neuro.server.startup_resources import AdminHosts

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
_NOT_A_DASHBOARD_SITE = (
    'this site\'s origin is the admin port: to publish the dashboard, set `origins = ["dashboard"]`'
)
_NO_STORE = (b"cache-control", b"no-store")


class SecurityMiddleware:
    """ASGI middleware that adds security headers and checks `Origin` and `Host`.

    Args:
        get_allowed_hosts: Returns the host names that requests may use, in addition to the
            built-in ones. Other names are rejected to prevent DNS rebinding.
        is_loopback: Whether the admin port is bound to a loopback address.
    """

    def __init__(
        self, app: ASGIApp, get_allowed_hosts: Callable[[], AdminHosts], *, is_loopback: bool
    ) -> None:
        self._app = app
        self._get_allowed_hosts = get_allowed_hosts
        self._is_loopback = is_loopback

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = [*message["headers"], *_SECURITY_HEADERS]
                headers.append((b"date", formatdate(usegmt=True).encode()))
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
        is_foreign = origin is not None and origin.partition(b"://")[2].decode("latin-1") != host
        # The dashboard's script is public, and without it nothing could display the error below.
        if is_foreign and not scope["path"].startswith("/assets/"):
            rejection = error_response(
                403,
                "cross_origin",
                "cross-origin request rejected: the `Origin` header does not match the "
                "`Host` header. Behind a reverse proxy, forward `Host` with its port: in nginx, "
                "use `proxy_set_header Host $http_host`",
            )
            await rejection(scope, receive, send_with_headers)
            return
        if reason := self._find_host_error(HTTPConnection(scope), host):
            rejection = error_response(421, "host_not_allowed", reason)
            await rejection(scope, receive, send_with_headers)
            return
        if scope["method"] == "HEAD":  # FastAPI does not route it like GET. uvicorn drops the body.
            scope = {**scope, "method": "GET"}
        await self._app(scope, receive, send_with_headers)

    def _find_host_error(self, request: HTTPConnection, host: str) -> str:
        """Return why `host` is not allowed for this request, or an empty string."""
        allowed = self._get_allowed_hosts()
        if is_from_edge(request):
            # Any other site could cache the responses, or share a web origin with an application.
            name = host_of(host).lower().rstrip(".")
            return "" if name in allowed.through_edge else _NOT_A_DASHBOARD_SITE
        if is_open_probe(request):
            return ""
        is_allowed = is_allowed_host(host, allowed.direct, is_loopback=self._is_loopback)
        return "" if is_allowed else _HOST_NOT_ALLOWED
