"""Who may ask the admin port for what is not a bare figure: URLs, clients, what the cache holds.

Owns the rule. From this machine with a field that no web page may send unasked; from elsewhere with
a token, or a session made from one. Who asks from this machine is told where the node's own token
lies: whether he may read it is up to the file's permissions.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from starlette.responses import JSONResponse, Response

from neuro.http.host import is_direct
from neuro.units import Address

if TYPE_CHECKING:
    from starlette.requests import Request

    from neuro.admin.session_store import Session
    from neuro.http.bearer import Tokens

ACTION_FIELD = "x-neurocache-action"
"""A field that makes a cross-origin request ask first, and the answer to that is no."""


def refuse_token(
    request: Request, tokens: Tokens, what: str, *, is_operator: bool = False
) -> Response | None:
    """The refusal of a request without a token or a session that stands for one; None: it may.

    Args:
        what: The subject of "... need a token".
        is_operator: Whether a token for purges alone is not enough.
    """
    session = find_session(request)
    if session is not None and (session.may_operate if is_operator else session.may_change):
        return None
    given = request.headers.get("authorization", "").encode("latin-1")
    if tokens.admit(given, is_operator=is_operator):
        return None
    status = tokens.refusal_status
    problem = "invalid or insufficient token" if given else "missing token"
    document = {
        "code": "wrong_token" if status == 401 else "no_token",
        "error": f"{problem}: {what} require the header `Authorization: Bearer TOKEN`",
    }
    if tokens.own_file and is_from_here(request):
        document["token_file"] = tokens.own_file  # For operators and earlier versions of `ctl`.
    answer = JSONResponse(document, status_code=status)
    answer.headers["www-authenticate"] = 'Bearer realm="neurocache"'
    return answer


def find_session(request: Request) -> Session | None:
    """The session of a browser. Its cookie alone is not enough: any page can make a browser send
    that, and what answers at another port of this host is sent it, but not the field beside it."""
    sessions = request.app.state.sessions
    cookie = request.cookies.get(sessions.cookie_name, "")
    proof = request.headers.get(ACTION_FIELD, "")
    found: Session | None = sessions.find(cookie, proof, asyncio.get_running_loop().time())
    return found


def is_from_here(request: Request) -> bool:
    """Whether a person or a program on this machine asks, and not a page in a browser.

    A page may have a name that leads here, and then sends any field: see `is_direct`.
    """
    peer = request.client.host if request.client is not None else ""
    has_named_us = is_direct(request.headers.get("host", ""))
    return has_named_us and Address(peer, 0).is_loopback and ACTION_FIELD in request.headers


def refuse_stranger(request: Request, what: str) -> Response | None:
    """The refusal of whoever does not ask from this machine; None: he may."""
    if is_from_here(request):
        return None
    text = (
        f"request rejected: {what} are accepted only from the node's own host, with the "
        "header `X-NeuroCache-Action: 1`"
    )
    return fault(403, "not_local", text)


def refuse_look(request: Request, tokens: Tokens) -> Response | None:
    """The refusal of whoever may not see URLs and clients; None: he may."""
    if is_from_here(request) or find_session(request) is not None:
        return None
    return refuse_token(request, tokens, "non-local requests")


def fault(status: int, code: str, text: str) -> Response:
    """An error in the form that all of the JSON API has."""
    return JSONResponse({"code": code, "error": text}, status_code=status)
