"""Sessions of the dashboard: how a browser comes to act for somebody who has the node's token.

Owns codes that work once, the sessions made from them, and their bounds. Never sees a token. All is
in memory: a node that starts again has forgotten its sessions.

A session's secret has two halves. The cookie holds one: no script can read it, but browsers send it
to every port of the host (RFC 6265 section 8.5), and whatever application answers there has it. The
page keeps the other where no other port's page can look, and no browser sends it by itself.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass, replace
from typing import Final

from neuro.http.proxying.ignored_cookies import OWN_COOKIES

CODE_LIFE_S: Final = 300.0
"""To open a link that was just printed."""
SESSION_LIFE_S: Final = 12 * 3_600.0
"""A working day."""
CODES_MAX: Final = 16
SESSIONS_MAX: Final = 256
_SECRET_BYTES: Final = 48


@dataclass(frozen=True, slots=True)
class Session:
    """What a browser may do until a moment of the monotonic clock: `may_change` is to purge,
    `may_operate` to turn knobs and to change models and the group."""

    ends_s: float
    may_change: bool
    may_operate: bool = False


class Sessions:
    """Those of one node; times come from the caller."""

    def __init__(self) -> None:
        # Nodes on one machine share the cookies of its host.
        self.cookie_name: Final = OWN_COOKIES.decode("ascii") + secrets.token_hex(4)
        self._codes: dict[str, Session] = {}
        self._sessions: dict[str, Session] = {}

    def invite(self, now_s: float, *, may_change: bool, may_operate: bool = False) -> str:
        """A code that opens one session within CODE_LIFE_S."""
        session = Session(now_s + CODE_LIFE_S, may_change, may_operate)
        return _add(self._codes, session, CODES_MAX)

    def open(self, code: str, now_s: float) -> tuple[str, str] | None:
        """The halves of a new session's secret, for the cookie and for the page; None where the
        code is unknown, used or too old."""
        invited = self._codes.pop(code, None)
        if invited is None or invited.ends_s < now_s:
            return None
        session = replace(invited, ends_s=now_s + SESSION_LIFE_S)
        secret = _add(self._sessions, session, SESSIONS_MAX)
        return secret[: len(secret) // 2], secret[len(secret) // 2 :]

    def find(self, cookie: str, proof: str, now_s: float) -> Session | None:
        """The session of a secret's halves, while it lasts."""
        secret = cookie + proof
        session = self._sessions.get(secret) if len(cookie) == len(proof) else None
        if session is not None and session.ends_s < now_s:
            del self._sessions[secret]
            return None
        return session


def _add(known: dict[str, Session], session: Session, count_max: int) -> str:
    """Keeps a session under a new secret; the oldest goes where there are too many."""
    while len(known) >= count_max:
        del known[next(iter(known))]
    secret = secrets.token_urlsafe(_SECRET_BYTES)
    known[secret] = session
    return secret
