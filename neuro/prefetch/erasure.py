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
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import NeuroCacheError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.cluster.secrets.local_store import Vault

_log = logging.getLogger("neuro.server")

_NAME: Final = "models/forgotten"
REMEMBERED_MAX: Final = 16
"""Number of recent requests kept. Nodes see each one within seconds."""
REMEMBERED_BYTES_MAX: Final = 48 << 10
"""Size limit of the request list. An oversized value would block all later updates."""


class Forgetting:
    """Service that replicates requests to forget URLs, and applies those of other nodes."""

    def __init__(
        self, vault: Vault, forget: Callable[[str], Awaitable[dict[str, Any] | None]]
    ) -> None:
        self._vault = vault
        self._forget = forget
        self._done: set[str] = set()
        self._has_changed = asyncio.Event()
        self._leave: Callable[[], None] | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start applying the erasure requests that other nodes make from now on."""
        self._leave = self._vault.watch(self._has_changed.set)
        self._task = keep_running(self._run, "sync forgotten URLs")

    async def stop(self) -> None:
        """Stop watching for erasure requests."""
        if self._leave is not None:
            self._leave()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def forget_urls(self, prefix: str) -> dict[str, Any] | None:
        """Erase what was learned about URLs with this prefix, locally and on the other nodes.

        Returns:
            The local result plus `is_replicated`, which is False without a quorum. None if this
            node does not learn URLs.
        """
        found = await self._forget(prefix)
        number = secrets.token_hex(8)
        self._done.add(number)
        told = [*self._read(), [number, prefix]][-REMEMBERED_MAX:]
        while len(told) > 1 and len(json.dumps(told)) > REMEMBERED_BYTES_MAX:
            del told[0]
        are_told = True
        try:
            await self._vault.put(_NAME, json.dumps(told).encode("utf-8"))
        except (OSError, NeuroCacheError) as error:
            _log.warning("replicating forget request failed", extra={"reason": str(error)})
            are_told = False
        return None if found is None else {**found, "is_replicated": are_told}

    async def _run(self) -> None:
        await self._vault.wait_current()
        self._done.update(number for number, _ in self._read())
        while True:
            self._has_changed.clear()
            for number, prefix in self._read():
                if number not in self._done:
                    self._done.add(number)
                    await self._forget(prefix)
            await self._has_changed.wait()

    def _read(self) -> list[list[str]]:
        found: list[list[str]] = json.loads(self._vault.items(_NAME).get(_NAME, b"[]"))
        return found
