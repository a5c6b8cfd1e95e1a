"""The auth token of a node, and the login that obtains it.

A login costs etcd a bcrypt hash, about 0.1 s of CPU time, which it completes even if the client has
gone. After a restart of etcd, all nodes log in at once. A node therefore runs one login at a time,
lets it continue when the requests that need it time out, and backs off after a failure.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.errors import NeuroCacheError
from neuro.util.backoff import Backoff

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 30.0


class Login:
    """The token that the etcd clients of a node share."""

    def __init__(self) -> None:
        self.token = ""
        """Empty until etcd has required a token, and after it has rejected this one."""
        self._attempt: asyncio.Task[NeuroCacheError | None] | None = None
        self._backoff = Backoff(RETRY_S, RETRY_S_MAX)
        self._retry_at_s = 0.0

    @property
    def is_running(self) -> bool:
        """Whether a login is in progress."""
        return self._attempt is not None and not self._attempt.done()

    def discard(self, token: str) -> None:
        """Stop using a token, unless it has been replaced already."""
        if token == self.token:
            self.token = ""

    def replace(self, rejected: str, request_token: Callable[[], Awaitable[str]]) -> None:
        """Start a login, unless the rejected token has been replaced or a login is not due."""
        if rejected != self.token:
            return
        self.token = ""
        if not self.is_running and asyncio.get_running_loop().time() >= self._retry_at_s:
            self._attempt = asyncio.create_task(self._run(request_token), name="etcd login")

    async def wait(self, timeout_s: float) -> None:
        """Wait for the latest login, which continues if this call ends early.

        Raises:
            LogUnavailable: The login is still in progress, or no member has responded to it.
            EtcdRejected: The credentials are wrong.
        """
        attempt = self._attempt
        if attempt is None:
            return
        await asyncio.wait([attempt], timeout=timeout_s)
        if not attempt.done() or attempt.cancelled():
            raise LogUnavailable("etcd has not completed the login yet: it may be overloaded")
        if error := attempt.result():
            raise error.with_traceback(None)

    def cancel(self) -> None:
        """Abandon the login that is in progress, if there is one."""
        if self._attempt is not None:
            self._attempt.cancel()

    async def _run(self, request_token: Callable[[], Awaitable[str]]) -> NeuroCacheError | None:
        try:
            self.token = await request_token()
        except NeuroCacheError as error:
            self._retry_at_s = asyncio.get_running_loop().time() + self._backoff.record_failure()
            return error
        self._backoff.reset()
        return None
