"""Access control for admin endpoints that change state or expose URLs, clients or settings.

A local request must carry a custom header that cross-origin pages cannot send. A remote request
needs a bearer token, or a dashboard session that was created with one. A local caller without a
token is given the path of the node's token file, whose permissions decide who can read it.

A request through a proxy is never local, and needs a session or a token for every endpoint. That
includes the node's own edge, which serves the sites that have the origin `dashboard`.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from starlette.responses import JSONResponse, Response

from neuro.engine.http.hostname_classification import is_direct
from neuro.engine.http.proxying import OWN_COOKIE_PREFIX, is_proxy_header
from neuro.util.units import Address

if TYPE_CHECKING:
    from starlette.requests import HTTPConnection, Request

    from neuro.edge.api.session_store import Login
    from neuro.engine.http.bearer_auth import Tokens

ACTION_HEADER = "x-neurocache-action"
"""CSRF protection header. It forces a CORS preflight on cross-origin requests, which is denied."""
PROBES = ("/healthz", "/readyz", "/readyz/store")
"""Paths that need no login and accept any host name, unless they are requested through the edge.
Load balancers use them, and the responses reveal nothing sensitive.
"""
_NODE_NAME_PREFIX = "neurocache-"
"""The start of a node's name in `CDN-Loop`; see `DataDirectory.read_name`."""


def require_token(
    request: Request, tokens: Tokens, subject: str, *, is_operator: bool = False
) -> Response | None:
    """Check that a request has a valid bearer token or an equivalent dashboard session.

    Args:
        subject: Plural noun for these requests in the error message, such as "purges".
        is_operator: Whether the admin token is required; otherwise the purge token is enough.

    Returns:
        A 401 or 403 response, or None if the request is authorized.
    """
    session = find_session(request)
    if session is not None and (session.may_operate if is_operator else session.may_purge):
        return None
    return require_bearer_token(request, tokens, subject, is_operator=is_operator)


def require_bearer_token(
    request: Request, tokens: Tokens, subject: str, *, is_operator: bool = False
) -> Response | None:
    """Like `require_token`, but a dashboard session is not enough."""
    given = request.headers.get("authorization", "").encode("latin-1")
    if tokens.authorizes(given, is_operator=is_operator):
        return None
    status = tokens.rejection_status
    problem = "invalid or insufficient token" if given else "missing token"
    document = {
        "code": "wrong_token" if status == 401 else "no_token",
        "error": f"{problem}: {subject} require the header `Authorization: Bearer TOKEN`",
    }
    if tokens.own_file and is_local_request(request):
        document["token_file"] = tokens.own_file
    response = JSONResponse(document, status_code=status)
    response.headers["www-authenticate"] = 'Bearer realm="neurocache"'
    return response


def find_session(request: Request) -> Login | None:
    """Return the dashboard login session of a request, or None if it has no valid one.

    A session's secret has two halves, and both are required: one in a cookie, and one (the proof)
    in a request header. Any page can make a browser send the cookie, and servers on other ports of
    this host receive it, but neither has the proof.
    """
    cookie, proof = read_session_secret(request)
    if not cookie:
        return None
    found: Login | None = request.app.state.services.sessions.find(cookie, proof)
    return found


def read_session_secret(request: Request) -> tuple[str, str]:
    """Return the session cookie and the proof of a request. One that is missing is empty."""
    proof = request.headers.get(ACTION_HEADER, "")
    return request.cookies.get(name_session_cookie(request, proof), ""), proof


def name_session_cookie(request: Request, proof: str) -> str:
    """Return the name of the cookie that belongs to a proof.

    Each session has its own name, because the nodes on one host share their cookies. The edge
    removes a cookie that starts with `OWN_COOKIE_PREFIX`, so no origin receives the one for plain
    HTTP. With `__Host-`, it passes the edge, and no other subdomain can set it.
    """
    suffix = hashlib.sha256(proof.encode("latin-1")).hexdigest()[:8]
    name = OWN_COOKIE_PREFIX.decode("ascii") + suffix
    return f"__Host-{name}" if request.url.scheme == "https" else name


def is_local_request(request: Request) -> bool:
    """Whether a request comes from a client on this host, and not from a third-party web page.

    The `Host` header is checked too, because a page can send any header after DNS rebinding.
    """
    is_direct_host = is_direct(request.headers.get("host", ""))
    return is_direct_host and is_from_this_host(request) and ACTION_HEADER in request.headers


def is_from_this_host(request: Request) -> bool:
    """Whether a request comes from a loopback address, and not through a proxy."""
    peer = Address(request.client.host if request.client is not None else "", 0)
    return peer.is_loopback and not is_proxied(request)


def is_proxied(request: Request) -> bool:
    """Whether a request shows any sign of a reverse proxy.

    A plain `proxy_pass` of nginx adds no header, but uses HTTP/1.0, which no browser does.
    """
    if request.scope["http_version"] == "1.0":
        return True
    names = (name for name, _ in request.headers.raw)
    return any(name in (b"via", b"cdn-loop") or is_proxy_header(name) for name in names)


def is_from_edge(request: HTTPConnection) -> bool:
    """Whether a request has passed the edge of a node. No site rule can remove `CDN-Loop`."""
    return any(_NODE_NAME_PREFIX in value for value in request.headers.getlist("cdn-loop"))


def is_open_probe(request: HTTPConnection) -> bool:
    """Whether a request is a health check that is sent to the admin port itself."""
    return request.scope["path"] in PROBES and not is_from_edge(request)


def is_login_required(request: Request) -> bool:
    """Whether a request to a public endpoint needs a session or a token."""
    if is_open_probe(request) or is_from_this_host(request):
        return False
    if is_proxied(request):
        return True
    is_required: bool = request.app.state.services.reloader.loaded.config.admin.require_login
    return is_required


def require_local(request: Request, subject: str) -> Response | None:
    """Check that a request comes from this host; return a 403 response if not, else None.

    Args:
        subject: Plural noun for these requests in the error message, such as "purges".
    """
    if is_local_request(request):
        return None
    text = (
        f"request rejected: {subject} are accepted only from the node's own host, with the "
        "header `X-NeuroCache-Action: 1`"
    )
    return error_response(403, "not_local", text)


def require_read_access(request: Request, tokens: Tokens) -> Response | None:
    """Check that the caller may see sensitive data, such as request URLs and client addresses.

    Returns:
        None if the request comes from this host, or has a dashboard session or a bearer token.
        Otherwise the error response to send.
    """
    if is_local_request(request) or find_session(request) is not None:
        return None
    if is_proxied(request):
        subject = "requests through a proxy or with HTTP/1.0, unless they have a session,"
    else:
        subject = "remote requests, and local ones without `X-NeuroCache-Action: 1`,"
    return require_token(request, tokens, subject)


def error_response(status: int, code: str, text: str) -> Response:
    """Build a JSON error response of the admin API, with a stable code and a message."""
    return JSONResponse({"code": code, "error": text}, status_code=status)
