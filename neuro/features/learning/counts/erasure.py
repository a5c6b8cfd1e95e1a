"""Cluster-wide erasure of what the predictors have learned about a URL prefix.

Prefixes are replicated through the cluster's system table. Each node records on disk which of
them it has applied, so a node that was down erases its saved table when it returns. Client erasure
is not replicated, because that would write the client's address to every node's disk.
"""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
import time
from os.path import commonprefix
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cluster.metadata import owners
from neuro.config.data_files import APPLIED_ERASURES
from neuro.errors import NeuroCacheError
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from pathlib import Path

    from neuro.cluster.system.table import SystemTable
    from neuro.features.learning.status.prediction import Forgotten

_log = logging.getLogger("neuro.server")

_NAME: Final = owners.ERASURES.prefix
"""The key prefix in the replicated table for requests to erase learned URLs. Each node writes its
own list under this prefix, so that concurrent requests do not overwrite each other.
"""
_APPLIED_FILE: Final = "applied-erasures"
RETRY_S: Final = 1.0
REMEMBERED_MAX: Final = 256
"""The number of requests to erase learned URLs that each node keeps in the replicated table. Older
ones are merged into one for their common URL prefix, which erases more, never less.
"""
REMEMBERED_BYTES_MAX: Final = 48 << 10
"""The size limit of a node's replicated list of requests to erase learned URLs. The table would
reject an oversized list, which would block all later requests.
"""


class Erasure(NamedTuple):
    """An operator's request to erase what the predictors had learned about a URL prefix up to the
    Unix time `at_s`.
    """

    request_id: str
    prefix: str
    at_s: float


def read_erasures(table: SystemTable) -> list[Erasure]:
    """Return the requests to erase learned URLs that any node has written to the replicated
    table.
    """
    return [each for value in table.items(_NAME).values() for each in _decode(value)]


class ErasureSync(Service):
    """Service that replicates an operator's requests to erase what was learned about a URL prefix,
    and applies the requests that other nodes have received.
    """

    def __init__(
        self,
        table: SystemTable,
        forget: Callable[[str], Awaitable[Forgotten | None]],
        directory: Path,
        node: int,
    ) -> None:
        self._name = f"{_NAME}{node}"
        self._file = directory / _APPLIED_FILE
        self._lock = asyncio.Lock()
        self._table = table
        self._forget = forget
        self._done: set[str] = set()
        self._has_changed = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        unsubscribe = self._table.watch(owners.ERASURES, lambda _: self._has_changed.set())
        async with run_tasks(self._run):
            yield
        unsubscribe()

    async def forget_urls(self, prefix: str) -> Forgotten | None:
        """Erase what was learned about URLs with this prefix, locally and on the other nodes.

        Returns:
            The local result plus `is_replicated`, which is False without a quorum. None if this
            node does not learn URLs.
        """
        found = await self._forget(prefix)
        request_id = secrets.token_hex(8)
        if found is not None:
            self._done.add(request_id)
        is_replicated = True
        try:
            async with self._lock:
                requests = _decode(self._table.get(self._name) or b"[]")
                requests.append(Erasure(request_id, prefix, time.time()))
                await self._table.put(self._name, _encode(requests))
        except (OSError, NeuroCacheError) as error:
            _log.warning("replicating forget request failed", extra={"reason": str(error)})
            is_replicated = False
        return None if found is None else {**found, "is_replicated": is_replicated}

    async def _run(self) -> None:
        await self._table.wait_current()
        saved = await self._load()
        self._done.update(saved)
        while True:
            self._has_changed.clear()
            requests = read_erasures(self._table)
            for request in requests:
                await self._apply(request)
            applied = {each.request_id for each in requests}
            if applied != saved:
                self._done.difference_update(saved)  # Some may have left the table.
                self._done.update(applied)
                content = " ".join(applied).encode()
                await asyncio.to_thread(APPLIED_ERASURES.save, self._file, content)
                saved = applied
            await self._has_changed.wait()

    async def _apply(self, request: Erasure) -> None:
        while request.request_id not in self._done:
            result = await self._forget(request.prefix)
            if result is not None:
                return
            await asyncio.sleep(RETRY_S)  # The predictor has not started yet.

    async def _load(self) -> set[str]:
        """Read from disk the IDs of the requests to erase learned URLs that this node has
        applied.
        """
        text = await asyncio.to_thread(APPLIED_ERASURES.load, self._file, bytes.decode)
        return set((text or "").split())  # Applying a request twice is harmless.


def _decode(value: bytes) -> list[Erasure]:
    return [Erasure(*each) for each in json.loads(value)]


def _encode(requests: list[Erasure]) -> bytes:
    """Serialize the requests to erase learned URLs. If the list is too long, first merge the oldest
    ones into a request for their common URL prefix.
    """
    while len(requests) > 1 and _exceeds_limits(requests):
        first, second, *rest = requests
        prefix = commonprefix([first.prefix, second.prefix])  # noqa: RUF071 (not paths)
        requests = [second._replace(prefix=prefix), *rest]
    return json.dumps(requests).encode()


def _exceeds_limits(requests: list[Erasure]) -> bool:
    return len(requests) > REMEMBERED_MAX or len(json.dumps(requests)) > REMEMBERED_BYTES_MAX
