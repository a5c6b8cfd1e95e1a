"""In-memory store of dashboard sessions and single-use login codes.

A session lets a browser act for a token holder without seeing the token. A restart ends all
sessions.

A session's secret has two halves. One is in an HttpOnly cookie, which scripts cannot read but
browsers send to every port of the host (RFC 6265 section 8.5). The dashboard keeps the other half,
the proof, in storage that pages on other ports cannot read and that browsers never send
automatically.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass, replace
from typing import Final

from neuro.engine.http.proxying import OWN_COOKIE_PREFIX
from neuro.util.bounded_table import BoundedTable

CODE_TTL_S: Final = 300.0
"""Lifetime of a login code: long enough to open a link that was just printed."""
SESSION_TTL_S: Final = 12 * 3_600.0
"""Lifetime of a session: one working day."""
CODES_MAX: Final = 16
SESSIONS_MAX: Final = 256
_SECRET_BYTES: Final = 48


@dataclass(frozen=True, slots=True)
class Session:
    """The permissions of a dashboard login session, and its expiry time on the monotonic clock.

    `may_purge` allows purges. `may_operate` allows what otherwise needs the admin token: changes to
    prediction models and the cluster.
    """

    expires_s: float
    may_purge: bool
    may_operate: bool = False


class SessionStore:
    """The bounded set of a node's dashboard sessions and login codes. Callers supply the time."""

    def __init__(self) -> None:
        # Cookies are shared across ports, so each node on a host needs its own cookie name.
        self.cookie_name: Final = OWN_COOKIE_PREFIX.decode("ascii") + secrets.token_hex(4)
        self._codes: BoundedTable[str, Session] = BoundedTable(CODES_MAX)
        self._sessions: BoundedTable[str, Session] = BoundedTable(SESSIONS_MAX)

    def create_code(self, now_s: float, *, may_purge: bool, may_operate: bool = False) -> str:
        """Create a single-use login code with these permissions, valid for `CODE_TTL_S`."""
        session = Session(now_s + CODE_TTL_S, may_purge, may_operate)
        return _add(self._codes, session)

    def open(self, code: str, now_s: float) -> tuple[str, str] | None:
        """Redeem a single-use login code and create a dashboard session.

        Returns:
            The two halves of the session's secret: the cookie value, and the proof that the
            dashboard sends in a header. None if the code is unknown, used or expired.
        """
        pending = self._codes.pop(code, None)
        if pending is None or pending.expires_s < now_s:
            return None
        session = replace(pending, expires_s=now_s + SESSION_TTL_S)
        secret = _add(self._sessions, session)
        return secret[: len(secret) // 2], secret[len(secret) // 2 :]

    def find(self, cookie: str, proof: str, now_s: float) -> Session | None:
        """Return the dashboard session with this secret, or None if it is unknown or expired.

        `cookie` and `proof` are the two halves of the secret, as `open` returned them.
        """
        secret = cookie + proof
        session = self._sessions.get(secret) if len(cookie) == len(proof) else None
        if session is not None and session.expires_s < now_s:
            del self._sessions[secret]
            return None
        return session


def _add(known: BoundedTable[str, Session], session: Session) -> str:
    """Store a session under a new random secret and return it, evicting the oldest if full."""
    secret = secrets.token_urlsafe(_SECRET_BYTES)
    known[secret] = session
    return secret
