"""Dashboard sessions and single-use login codes.

A session lets a browser act for a token holder without seeing the token. Its secret has two halves.
One is in an HttpOnly cookie, which scripts cannot read but browsers send to every port of the host
(RFC 6265 section 8.5). The dashboard keeps the other half, the proof, in storage that pages on
other ports cannot read and that browsers never send automatically.

All logins are one entry of the system table, so they survive a restart and are valid on every node.
The entry has only hashes of the secrets, and each change is a compare-and-swap. Only a caller with
a token, a code or a session causes a write.

A node accepts those logins only while it is in contact with its cluster, because it would otherwise
miss a revocation. An operator also needs the dashboard without a quorum, or when the table cannot
be written. A new login is then kept in this node's memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import json
import secrets
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from neuro.cluster.metadata.owners import DASHBOARD_LOGINS
from neuro.errors import NeuroCacheError
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping

    from neuro.util.clock import Clock

DIRECTORY_NAME: Final = "sessions"
"""Location of the table of a node without a cluster, relative to the data directory."""
CODE_TTL_S: Final = 300
"""Lifetime of a login code: long enough to open a link that was just printed."""
SESSION_TTL_S: Final = 12 * 3_600
"""Lifetime of a session: one working day."""
CODES_MAX: Final = 16
SESSIONS_MAX: Final = 256
"""With the codes, these take less than half of the size limit of an entry."""
WRITE_TIMEOUT_S: Final = scale_deadline(3.0)
"""Shorter than the default timeout of `ctl`, so that it gets a link without a quorum too."""
LAG_S_MAX: Final = scale_deadline(15.0)
"""How long a node that is cut off accepts stored logins. A leader election takes less."""
_ENTRY: Final = DASHBOARD_LOGINS.prefix
_CODE_BYTES: Final = 32
_HALF_BYTES: Final = 24


class Login(NamedTuple):
    """The permissions of a login code or a session. The order of the fields is a stored format.

    `may_purge` allows purges. `may_operate` allows what otherwise needs the admin token: changes to
    the configuration, the prediction models and the cluster.
    """

    expires_at_s: int
    is_code: bool
    may_purge: bool
    may_operate: bool


_Logins = dict[str, Login]
"""By the hash of their secrets, oldest first."""


class LoginTable(Protocol):
    """The methods that `LocalTable` and `ClusterTable` have in common, and that logins need."""

    def get(self, name: str, /) -> bytes: ...
    async def replace(self, name: str, old: bytes, new: bytes, /) -> bool: ...
    async def wait_current(self) -> None: ...


class LoginsUnavailable(Exception):
    """The table could not be written in time. The change may still take effect."""


class SessionStore(Service):
    """The bounded set of dashboard sessions and login codes.

    Args:
        measure_lag_s: Returns the time since the table was last known to have all changes that
            other nodes have made.
    """

    def __init__(
        self, table: LoginTable, clock: Clock, measure_lag_s: Callable[[], float] = lambda: 0.0
    ) -> None:
        self._table = table
        self._clock = clock
        self._measure_lag_s = measure_lag_s
        self._in_memory: _Logins = {}
        self._is_current = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._wait_for_table):
            yield

    async def _wait_for_table(self) -> None:
        await self._table.wait_current()
        self._is_current.set()

    def find(self, cookie: str, proof: str) -> Login | None:
        """Return the session with this secret, or None if it is unknown, expired or revoked."""
        return self._find(_hash_session(cookie, proof))

    async def create_code(self, *, may_purge: bool, may_operate: bool) -> tuple[str, bool]:
        """Create a single-use login code with these permissions, valid for `CODE_TTL_S`.

        Returns:
            The code, and whether it is in the table. If not, it and its session are valid only on
            this node, until that restarts.
        """
        login = Login(self._clock.wall_s() + CODE_TTL_S, True, may_purge, may_operate)
        with contextlib.suppress(LoginsUnavailable, TimeoutError):
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                # Until then, this node would reject its own code.
                if await wait_until(self._knows_revocations, WRITE_TIMEOUT_S):
                    return await self._store_code(login), True
        # The write may still take effect, and its code must not work twice.
        code = secrets.token_urlsafe(_CODE_BYTES)
        self._add(self._in_memory, _hash_code(code), login)
        return code, False

    async def open(self, code: str) -> tuple[str, str] | None:
        """Exchange a login code for a session.

        Returns:
            The two halves of the session's secret: the cookie value, and the proof that the
            dashboard sends in a header. None if the code is unknown, used or expired.

        Raises:
            LoginsUnavailable: The code is valid, but the table cannot be written.
        """
        digest = _hash_code(code)
        if self._find(digest) is None:
            return None
        cookie = secrets.token_urlsafe(_HALF_BYTES)
        proof = secrets.token_urlsafe(_HALF_BYTES)

        def redeem(logins: _Logins) -> None:
            if (login := logins.pop(digest, None)) is not None:
                expires_at_s = self._clock.wall_s() + SESSION_TTL_S
                session = login._replace(expires_at_s=expires_at_s, is_code=False)
                self._add(logins, _hash_session(cookie, proof), session)

        await self._change(digest, redeem)
        return None if self.find(cookie, proof) is None else (cookie, proof)

    async def close(self, cookie: str, proof: str) -> None:
        """End the session with this secret, if it exists, or raise `LoginsUnavailable`."""
        digest = _hash_session(cookie, proof)
        if self._find(digest) is not None:
            await self._change(digest, lambda logins: logins.pop(digest, None))

    async def revoke_all(self) -> None:
        """End all sessions and codes, except those in the memory of other nodes.

        Raises:
            LoginsUnavailable: Only the logins in this node's memory are known to have ended.
        """
        self._in_memory.clear()
        await self._change_table(lambda logins: logins.clear())

    async def _store_code(self, login: Login) -> str:
        code = secrets.token_urlsafe(_CODE_BYTES)
        await self._change_table(lambda logins: self._add(logins, _hash_code(code), login))
        return code

    def _knows_revocations(self) -> bool:
        """Whether the table has caught up after the start, and has not fallen behind since."""
        return self._is_current.is_set() and self._measure_lag_s() <= LAG_S_MAX

    def _find(self, digest: str) -> Login | None:
        login = self._in_memory.get(digest)
        if login is None and self._knows_revocations():
            login = _decode(self._table.get(_ENTRY)).get(digest)
        if login is None or login.expires_at_s < self._clock.wall_s():
            return None
        return login

    def _add(self, logins: _Logins, digest: str, login: Login) -> None:
        """Add a login. Remove the expired ones, and the oldest of its kind if there are many."""
        now_s = self._clock.wall_s()
        for expired in [key for key, each in logins.items() if each.expires_at_s < now_s]:
            del logins[expired]
        same_kind = [key for key, each in logins.items() if each.is_code == login.is_code]
        if len(same_kind) >= (CODES_MAX if login.is_code else SESSIONS_MAX):
            del logins[same_kind[0]]
        logins[digest] = login

    async def _change(self, digest: str, edit: Callable[[_Logins], object]) -> None:
        """Apply `edit` to the logins among which `digest` is kept."""
        if digest in self._in_memory:
            edit(self._in_memory)
        else:
            await self._change_table(edit)

    async def _change_table(self, edit: Callable[[_Logins], object]) -> None:
        """Apply `edit` to the logins in the table, and repeat it after a concurrent change."""
        try:
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await self._is_current.wait()
                while True:
                    old = self._table.get(_ENTRY)
                    logins = dict(_decode(old))
                    edit(logins)
                    if await self._table.replace(_ENTRY, old, json.dumps(logins).encode()):
                        return
        except (OSError, NeuroCacheError) as error:  # `TimeoutError` is an `OSError`.
            raise LoginsUnavailable from error


def _hash_code(code: str) -> str:
    return _hash("code", code)


def _hash_session(cookie: str, proof: str) -> str:
    return _hash("session", cookie, proof)


def _hash(*parts: str) -> str:
    """Hash a secret. It is random and long, so it needs neither a salt nor a slow function."""
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()


@functools.lru_cache(maxsize=1)  # Every request reads the entry.
def _decode(entry: bytes) -> Mapping[str, Login]:
    """Parse the table's entry. One that is missing or damaged has no logins."""
    try:
        return {digest: Login(*row) for digest, row in json.loads(entry).items()}
    except ValueError, TypeError, AttributeError:
        return {}
