"""Access control for admin endpoints that change state or expose URLs, clients or settings.

A local request must carry a custom header that cross-origin pages cannot send. A remote request
needs a bearer token, or a dashboard session that was created with one. A local caller without a
token is given the path of the node's token file, whose permissions decide who can read it.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from starlette.responses import JSONResponse, Response

from neuro.engine.http.hostname_classification import is_direct
from neuro.util.units import Address

if TYPE_CHECKING:
    from starlette.requests import Request

    from neuro.edge.api.session_store import Session
    from neuro.engine.http.bearer_auth import Tokens

ACTION_HEADER = "x-neurocache-action"
"""CSRF protection header. It forces a CORS preflight on cross-origin requests, which is denied."""
PROBES = ("/healthz", "/readyz", "/readyz/store")
"""Paths exempt from the host check and from `admin.require_login`: load balancers use any host
name, and the responses reveal nothing sensitive.
"""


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


def find_session(request: Request) -> Session | None:
    """Return the dashboard login session of a request, or None if it has no valid one.

    A session's secret has two halves, and both are required: one in a cookie, and one (the proof)
    in a request header. Any page can make a browser send the cookie, and servers on other ports of
    this host receive it, but neither has the proof.
    """
    sessions = request.app.state.sessions
    cookie = request.cookies.get(sessions.cookie_name, "")
    proof = request.headers.get(ACTION_HEADER, "")
    found: Session | None = sessions.find(cookie, proof, asyncio.get_running_loop().time())
    return found


def is_local_request(request: Request) -> bool:
    """Whether a request comes from a client on this host, and not from a third-party web page.

    The `Host` header is checked too, because a page can send any header after DNS rebinding.
    """
    is_direct_host = is_direct(request.headers.get("host", ""))
    return is_direct_host and is_loopback_peer(request) and ACTION_HEADER in request.headers


def is_loopback_peer(request: Request) -> bool:
    """Whether the connection comes from a loopback address."""
    return Address(request.client.host if request.client is not None else "", 0).is_loopback


def is_login_required(request: Request) -> bool:
    """Whether `admin.require_login` applies to the caller."""
    services = request.app.state.services
    return not is_loopback_peer(request) and services.reloader.loaded.config.admin.require_login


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
    subject = "remote requests, and local ones without `X-NeuroCache-Action: 1`,"
    return require_token(request, tokens, subject)


def error_response(status: int, code: str, text: str) -> Response:
    """Build a JSON error response of the admin API, with a stable code and a message."""
    return JSONResponse({"code": code, "error": text}, status_code=status)
