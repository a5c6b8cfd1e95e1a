"""How a browser gets a session: a code for a token, a cookie and a proof for the code.

Owns status codes and the cookie. Never: how long anything lasts (neuro.admin.sessions).
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated, Final, NotRequired, TypedDict

from starlette.responses import JSONResponse, Response

from neuro.admin.access import fault, find_session, is_from_here, refuse_look, refuse_token
from neuro.admin.api.operation import Access, Call, Operation
from neuro.admin.sessions import CODE_LIFE_S, SESSION_LIFE_S
from neuro.units import Address

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.http.bearer import Tokens

BODY_BYTES_MAX: Final = 1_024
_HINT: Final = "a session needs TLS or this machine: `ssh -L 9001:127.0.0.1:9001 HOST`, then again"


def list_session_operations(tokens: Tokens) -> Iterator[Operation]:
    """For codes, and for sessions."""

    async def make_code(call: Call) -> Response:
        is_read_only = call.document.get("read_only") is True
        now_s = asyncio.get_running_loop().time()
        is_operator = refuse_token(call.request, tokens, "", is_operator=True) is None
        code = call.request.app.state.sessions.invite(
            now_s, may_change=not is_read_only, may_operate=is_operator and not is_read_only
        )
        return JSONResponse({"code": code, "valid_s": CODE_LIFE_S, "read_only": is_read_only})

    async def show(call: Call) -> Response:
        """What whoever asks may do, so that a page need not try."""
        session = find_session(call.request)
        return JSONResponse(
            {
                "can_read": refuse_look(call.request, tokens) is None,
                "can_purge": session is not None and session.may_change,
                "can_operate": session is not None and session.may_operate,
                "is_local": is_from_here(call.request),
            }
        )

    yield Operation(
        path="/api/v1/session/code",
        method="POST",
        text="A code that opens one browser session, as `neurocache ctl dashboard` prints it",
        run=make_code,
        access=Access.CHANGE,
        what="sessions",
        code="session_invalid",
        body=CodeRequest,
        body_bytes_max=BODY_BYTES_MAX,
        form=Code,
    )
    yield Operation(
        path="/api/v1/session",
        text="What whoever asks may look at and change",
        run=show,
        form=Session,
    )
    yield Operation(
        path="/api/v1/session",
        method="POST",
        text="Opens a session with a code, for a cookie and the proof that goes beside it",
        run=_open,
        code="session_invalid",
        body=CodeUse,
        body_bytes_max=BODY_BYTES_MAX,
        form=Opened,
        refusals={403: "the code was used, or is too old; or it came over the network in clear"},
    )


async def _open(call: Call) -> Response:
    request = call.request
    peer = request.client.host if request.client is not None else ""
    if request.url.scheme != "https" and not Address(peer, 0).is_loopback:
        return fault(403, "session_requires_tls", _HINT)
    sessions = request.app.state.sessions
    now_s = asyncio.get_running_loop().time()
    secrets = sessions.open(str(call.document.get("code", "")), now_s)
    if secrets is None:
        text = "the link was used already, or is too old: `neurocache ctl dashboard` makes another"
        return fault(403, "code_invalid", text)
    cookie, proof = secrets
    answer = JSONResponse({"proof": proof})
    answer.set_cookie(
        sessions.cookie_name,
        cookie,
        max_age=int(SESSION_LIFE_S),
        path=None,  # that of the API, also where a proxy has put it below another one
        httponly=True,
        samesite="strict",
        secure=request.url.scheme == "https",
    )
    return answer


class CodeRequest(TypedDict):
    """Which session to make a code for."""

    read_only: NotRequired[Annotated[bool, "one that changes nothing"]]


class Code(TypedDict):
    """What opens one session, once."""

    code: str
    valid_s: float
    read_only: bool


class CodeUse(TypedDict):
    """A code that opens a session."""

    code: str


class Opened(TypedDict):
    """A session that has begun."""

    proof: Annotated[str, "the value of `X-NeuroCache-Action` that the cookie needs beside it"]


class Session(TypedDict):
    """What whoever asks may do."""

    can_read: bool
    can_purge: Annotated[bool, "purge, and turn knobs"]
    can_operate: Annotated[bool, "change the group"]
    is_local: bool
