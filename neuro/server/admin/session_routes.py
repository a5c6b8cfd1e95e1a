"""Admin endpoints for dashboard login.

A token holder creates a single-use login code. The browser exchanges the code for a session cookie
and a proof value. Sessions and their lifetimes are managed by `neuro.edge.api.session_store`.
"""

import asyncio
from typing import Final

from fastapi import Request
from pydantic import Field

from neuro.edge.api.authorization import (
    find_session,
    is_local_request,
    is_login_required,
    is_loopback_peer,
    require_bearer_token,
    require_read_access,
)
from neuro.edge.api.routing import Access, ApiError, Json, RequestModel, Router
from neuro.edge.api.session_store import CODE_TTL_S, SESSION_TTL_S
from neuro.engine.http.hostname_classification import host_of
from neuro.telemetry.schemas.sessions import Code, Opened, Session

BODY_BYTES_MAX: Final = 1_024
_HINT: Final = (
    "cannot open a session over unencrypted HTTP from another host; use HTTPS, or a "
    "tunnel such as `ssh -L 9001:127.0.0.1:9001 HOST`. In a container, set `admin.require_login`"
)


router = Router("session_invalid")


class CodeRequest(RequestModel):
    """Options for a login code."""

    read_only: bool = Field(False, description="Open a session that cannot change anything")


class CodeUse(RequestModel):
    """A login code to exchange for a session."""

    code: str


@router.route("POST", "/api/v1/session/code", Access.TOKEN, body_bytes_max=BODY_BYTES_MAX)
async def create_code(body: CodeRequest, request: Request) -> Json[Code]:
    """Create a single-use login code for the dashboard, like `neurocache ctl dashboard`.

    The session gets the rights of the token. A session cannot create a code, because it could then
    renew itself forever.
    """
    now_s, tokens = asyncio.get_running_loop().time(), request.app.state.tokens
    is_operator = require_bearer_token(request, tokens, "", is_operator=True) is None
    code = request.app.state.sessions.create_code(
        now_s, may_purge=not body.read_only, may_operate=is_operator and not body.read_only
    )
    return Json({"code": code, "valid_s": CODE_TTL_S, "read_only": body.read_only})


@router.route("GET", "/api/v1/session", Access.PUBLIC)
async def get_permissions(request: Request) -> Json[Session]:
    """Get the permissions of the caller."""
    session = find_session(request)
    return Json(
        {
            "can_read": require_read_access(request, request.app.state.tokens) is None,
            "can_purge": session is not None and session.may_purge,
            "can_operate": session is not None and session.may_operate,
            "is_local": is_local_request(request),
        }
    )


@router.route(
    "POST",
    "/api/v1/session",
    Access.PUBLIC,
    body_bytes_max=BODY_BYTES_MAX,
    errors={403: "The code is used or expired, or it was sent unencrypted from another host"},
)
async def open_session(body: CodeUse, request: Request) -> Json[Opened]:
    """Exchange a login code for a session cookie and its `proof`."""
    # Through a container's published port, a browser on the same host has a gateway's address.
    host = host_of(request.headers.get("host", ""))
    is_forwarded = is_login_required(request) and host in ("localhost", "127.0.0.1", "::1")
    if not (request.url.scheme == "https" or is_loopback_peer(request) or is_forwarded):
        raise ApiError(403, _HINT, "session_requires_tls")
    sessions = request.app.state.sessions
    now_s = asyncio.get_running_loop().time()
    secrets = sessions.open(body.code, now_s)
    if secrets is None:
        text = (
            "login link is invalid, expired or already used; create a new one with "
            "`neurocache ctl dashboard`"
        )
        raise ApiError(403, text, "code_invalid")
    cookie, proof = secrets
    response = Json[Opened]({"proof": proof})
    response.set_cookie(
        sessions.cookie_name,
        cookie,
        max_age=int(SESSION_TTL_S),
        path=None,  # Defaults to the API's path, even under a proxy's path prefix.
        httponly=True,
        samesite="strict",
        secure=request.url.scheme == "https",
    )
    return response
