"""Admin endpoints for dashboard login.

A token holder creates a single-use login code. The browser exchanges the code for a session cookie
and a proof value. Sessions and their lifetimes are managed by `neuro.admin.session_store`.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated, Final, NotRequired, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.api.endpoint_declaration import Access, Call, Operation
from neuro.admin.authorization import (
    error_response,
    find_session,
    is_local_request,
    require_read_access,
    require_token,
)
from neuro.admin.session_store import CODE_TTL_S, SESSION_TTL_S
from neuro.units import Address

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.http.bearer_auth import Tokens

BODY_BYTES_MAX: Final = 1_024
_HINT: Final = (
    "cannot open a session over unencrypted HTTP from another host; use HTTPS, or a "
    "tunnel such as `ssh -L 9001:127.0.0.1:9001 HOST`"
)


def list_session_operations(tokens: Tokens) -> Iterator[Operation]:
    """Yield the admin API operations that create login codes and open and inspect sessions."""

    async def make_code(call: Call) -> Response:
        is_read_only = call.document.get("read_only") is True
        now_s = asyncio.get_running_loop().time()
        is_operator = require_token(call.request, tokens, "", is_operator=True) is None
        code = call.request.app.state.sessions.create_code(
            now_s, may_purge=not is_read_only, may_operate=is_operator and not is_read_only
        )
        return JSONResponse({"code": code, "valid_s": CODE_TTL_S, "read_only": is_read_only})

    async def show(call: Call) -> Response:
        """Report the caller's permissions, so that the dashboard can hide unavailable actions."""
        session = find_session(call.request)
        return JSONResponse(
            {
                "can_read": require_read_access(call.request, tokens) is None,
                "can_purge": session is not None and session.may_purge,
                "can_operate": session is not None and session.may_operate,
                "is_local": is_local_request(call.request),
            }
        )

    yield Operation(
        path="/api/v1/session/code",
        method="POST",
        text="Create a single-use login code for the dashboard, like `neurocache ctl dashboard`",
        run=make_code,
        access=Access.PURGE,
        what="login codes",
        code="session_invalid",
        body=CodeRequest,
        body_bytes_max=BODY_BYTES_MAX,
        response_type=Code,
    )
    yield Operation(
        path="/api/v1/session",
        text="Get the permissions of the caller",
        run=show,
        response_type=Session,
    )
    yield Operation(
        path="/api/v1/session",
        method="POST",
        text="Exchange a login code for a session cookie and its `proof`",
        run=_open,
        code="session_invalid",
        body=CodeUse,
        body_bytes_max=BODY_BYTES_MAX,
        response_type=Opened,
        errors={403: "The code is used or expired, or it was sent unencrypted from another host"},
    )


async def _open(call: Call) -> Response:
    request = call.request
    peer = request.client.host if request.client is not None else ""
    if request.url.scheme != "https" and not Address(peer, 0).is_loopback:
        return error_response(403, "session_requires_tls", _HINT)
    sessions = request.app.state.sessions
    now_s = asyncio.get_running_loop().time()
    secrets = sessions.open(str(call.document.get("code", "")), now_s)
    if secrets is None:
        text = (
            "login link is invalid, expired or already used; create a new one with "
            "`neurocache ctl dashboard`"
        )
        return error_response(403, "code_invalid", text)
    cookie, proof = secrets
    response = JSONResponse({"proof": proof})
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


class CodeRequest(TypedDict):
    """Options for a login code."""

    read_only: NotRequired[Annotated[bool, "Open a session that cannot change anything"]]


class Code(TypedDict):
    """A single-use login code for the dashboard."""

    code: str
    valid_s: Annotated[float, "Time until the code expires"]
    read_only: bool


class CodeUse(TypedDict):
    """A login code to exchange for a session."""

    code: str


class Opened(TypedDict):
    """A new session."""

    proof: Annotated[str, "Value to send in `X-NeuroCache-Action` together with the session cookie"]


class Session(TypedDict):
    """The permissions of the caller."""

    can_read: Annotated[bool, "May read URLs, client addresses and settings"]
    can_purge: Annotated[bool, "Has a session that may purge"]
    can_operate: Annotated[
        bool, "Has a session that may change the cluster, its configuration, models and knobs"
    ]
    is_local: Annotated[bool, "Whether this is a local request"]
