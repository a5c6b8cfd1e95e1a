"""Cluster-wide erasure of what the predictors have learned about a URL prefix.

Prefixes are replicated through the cluster's secret store. Learned state is only in memory, so a
node that was down has nothing to erase. Client erasure is not replicated, because that would write
the client's address to every node's disk.
"""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
from typing import TYPE_CHECKING, Final

from neuro.errors import NeuroCacheError
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.cluster.secrets.local_store import SecretStore
    from neuro.telemetry.schemas.prediction import Forgotten

_log = logging.getLogger("neuro.server")

_NAME: Final = "models/erasures"
REMEMBERED_MAX: Final = 16
"""Number of recent requests kept. Nodes see each one within seconds."""
REMEMBERED_BYTES_MAX: Final = 48 << 10
"""Size limit of the request list. An oversized value would block all later updates."""


class ErasureSync:
    """Service that replicates requests to forget URLs, and applies those of other nodes."""

    def __init__(
        self, secret_store: SecretStore, forget: Callable[[str], Awaitable[Forgotten | None]]
    ) -> None:
        self._secret_store = secret_store
        self._forget = forget
        self._done: set[str] = set()
        self._has_changed = asyncio.Event()
        self._unsubscribe: Callable[[], None] | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start applying the erasure requests that other nodes make from now on."""
        self._unsubscribe = self._secret_store.watch(self._has_changed.set)
        self._task = keep_running(self._run, "sync forgotten URLs")

    async def stop(self) -> None:
        """Stop watching for erasure requests."""
        if self._unsubscribe is not None:
            self._unsubscribe()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def forget_urls(self, prefix: str) -> Forgotten | None:
        """Erase what was learned about URLs with this prefix, locally and on the other nodes.

        Returns:
            The local result plus `is_replicated`, which is False without a quorum. None if this
            node does not learn URLs.
        """
        found = await self._forget(prefix)
        request_id = secrets.token_hex(8)
        self._done.add(request_id)
        requests = [*self._read(), [request_id, prefix]][-REMEMBERED_MAX:]
        while len(requests) > 1 and len(json.dumps(requests)) > REMEMBERED_BYTES_MAX:
            del requests[0]
        is_replicated = True
        try:
            await self._secret_store.put(_NAME, json.dumps(requests).encode("utf-8"))
        except (OSError, NeuroCacheError) as error:
            _log.warning("replicating forget request failed", extra={"reason": str(error)})
            is_replicated = False
        return None if found is None else {**found, "is_replicated": is_replicated}

    async def _run(self) -> None:
        await self._secret_store.wait_current()
        self._done.update(request_id for request_id, _ in self._read())
        while True:
            self._has_changed.clear()
            for request_id, prefix in self._read():
                if request_id not in self._done:
                    self._done.add(request_id)
                    await self._forget(prefix)
            await self._has_changed.wait()

    def _read(self) -> list[list[str]]:
        found: list[list[str]] = json.loads(self._secret_store.items(_NAME).get(_NAME, b"[]"))
        return found
