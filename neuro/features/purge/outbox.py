"""The purges that a node owes to the cluster, kept until they are committed.

The origin has already changed, so these purges cannot be rejected. Each cause has its own outbox,
so that a flood of one cannot displace or delay another.

The pending purges are saved as a snapshot in a new file, and the older files are then deleted. At a
restart, two processes write at once: the previous one saves what its last requests have caused.
The sender therefore adopts every file that it does not know. A purge may thus be committed twice.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple

import msgpack

from neuro.engine.cache.purge_rule import MESSAGE_BYTES_MAX, PurgeInvalid, Selector, SelectorKind
from neuro.errors import NeuroCacheError
from neuro.util.atomic_files import replace_file
from neuro.util.backoff import Backoff
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import find_tick_delay_s, finish_in_thread

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

_log = logging.getLogger("neuro.edge")

DIRECTORY_NAME: Final = "purge-outbox"
"""The directory of all outboxes inside the data directory."""
INTERVAL_S: Final = 0.5
"""Time between two batches, between two periodic snapshots, and between two searches for files."""
RETRY_S_MAX: Final = 2.0
"""Short, because other nodes serve the old pages until an attempt succeeds."""
BATCH_MAX: Final = 500
BATCH_BYTES_MAX: Final = MESSAGE_BYTES_MAX // 2
PENDING_MAX: Final = 50_000
PENDING_BYTES_MAX: Final = 16 << 20

Commit = Callable[[Sequence[Selector], str], Awaitable[None]]
"""Commits selectors with an actor. Raises `NeuroCacheError` or `OSError` if it must be repeated."""


class _Entry(NamedTuple):
    actor: str
    selector: Selector


class Outbox(Service):
    """The pending purges of one cause. The service saves them, and `send` commits them.

    Args:
        name: The start of the names of its files.
    """

    def __init__(self, data_dir: Path, name: str, count_max: int = PENDING_MAX) -> None:
        self._directory = data_dir / DIRECTORY_NAME
        self._name = name
        self._count_max = count_max
        self._pending: dict[_Entry, int] = {}  # With the number of the last `add`.
        self._pending_bytes = 0
        self._add_numbers = count()
        self._is_overflowing = False
        self._known_files: set[Path] = set()  # Those that the next snapshot replaces.
        self._file_lock = asyncio.Lock()
        self._is_unsaved = asyncio.Event()
        self._has_additions = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        async with run_tasks(self._save_continually):
            yield
        await self.save()

    def add(self, selector: Selector, actor: str) -> bool:
        """Queue a purge, and return False if the outbox is full."""
        entry = _Entry(actor, selector)
        if entry not in self._pending:
            if len(self._pending) >= self._count_max or self._pending_bytes > PENDING_BYTES_MAX:
                self._report_overflow()
                return False
            self._pending_bytes += len(selector.text)
        self._pending[entry] = next(self._add_numbers)
        self._is_unsaved.set()
        self._has_additions.set()
        return True

    def is_pending(self, selector: Selector, actor: str) -> bool:
        """Whether no purge has been committed that started after the last `add`."""
        return _Entry(actor, selector) in self._pending

    @property
    def is_empty(self) -> bool:
        """Whether all purges are committed."""
        return not self._pending

    async def send(self, commit: Commit, *, pause_s: float = INTERVAL_S) -> None:
        """Commit batches until canceled. Successful ones start at least `pause_s` apart."""
        now_s = asyncio.get_running_loop().time
        backoff = Backoff(INTERVAL_S, RETRY_S_MAX)
        while True:
            self._has_additions.clear()
            await self._adopt_files()
            if self.is_empty:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(find_tick_delay_s(INTERVAL_S)):
                        await self._has_additions.wait()
                continue
            started_s = now_s()
            attempts = [self._try_commit(commit, *each) for each in self._make_batches().items()]
            if all(await asyncio.gather(*attempts)):
                backoff.reset()
                await asyncio.sleep(started_s + pause_s - now_s())
            else:
                await backoff.wait()

    async def save(self) -> None:
        """Make the pending purges durable. After a disk error, they are kept only in memory."""
        async with self._file_lock:
            if not self._is_unsaved.is_set():
                return
            self._is_unsaved.clear()
            try:
                await finish_in_thread(partial(self._write_snapshot, list(self._pending)))
            except OSError as error:
                _log.warning("pending purges not saved", extra={"reason": str(error)})

    # ------------------------------------------------------------- sending

    def _make_batches(self) -> dict[str, dict[_Entry, int]]:
        """Return the oldest entries by actor."""
        batches = defaultdict[str, dict[_Entry, int]](dict)
        size_bytes = 0
        for position, (entry, number) in enumerate(self._pending.items()):
            if position == BATCH_MAX or size_bytes > BATCH_BYTES_MAX:
                break
            batches[entry.actor][entry] = number
            size_bytes += len(entry.selector.text)
        return batches

    async def _try_commit(self, commit: Commit, actor: str, batch: dict[_Entry, int]) -> bool:
        try:
            await commit([entry.selector for entry in batch], actor)
        except (NeuroCacheError, OSError) as error:
            _log.debug("cluster invalidation failed", extra={"reason": str(error)})
            if type(error) is not PurgeInvalid:  # Repeating an invalid purge would not help.
                return False
        for entry, number in batch.items():
            # An entry that was added again needs another purge, after the others.
            latest_number = self._pending.pop(entry)
            if latest_number == number:
                self._pending_bytes -= len(entry.selector.text)
            else:
                self._pending[entry] = latest_number
        if self.is_empty:
            self._is_overflowing = False
        self._is_unsaved.set()
        return True

    def _report_overflow(self) -> None:
        if not self._is_overflowing:
            fields = {"cause": self._name, "fix": "purge the changed sites explicitly"}
            _log.warning("too many pending purges, some were dropped", extra=fields)
        self._is_overflowing = True

    # --------------------------------------------------------------- files

    async def _save_continually(self) -> None:
        while True:
            await self._is_unsaved.wait()
            await self.save()
            await asyncio.sleep(INTERVAL_S)

    def _write_snapshot(self, entries: Iterable[_Entry]) -> None:
        rows = [(actor, selector.kind.value, selector.text) for actor, selector in entries]
        replaced = list(self._known_files)
        if rows:
            self._directory.mkdir(exist_ok=True)
            path = self._directory / f"{self._name}-{os.urandom(8).hex()}"
            replace_file(path, msgpack.packb(rows))
            self._known_files.add(path)
        for path in replaced:
            path.unlink(missing_ok=True)
            self._known_files.remove(path)

    async def _adopt_files(self) -> None:
        if self._file_lock.locked():
            return  # The directory may already have this process's next file.
        async with self._file_lock:
            for path in self._list_unknown_files():
                with contextlib.suppress(OSError):  # Its writer may have replaced it.
                    for actor, selector in await finish_in_thread(partial(_read_snapshot, path)):
                        self.add(selector, actor)
                    self._known_files.add(path)
                    self._is_unsaved.set()

    def _list_unknown_files(self) -> set[Path]:
        try:
            paths = {path for path in self._directory.iterdir() if path.name.startswith(self._name)}
        except OSError:
            return set()
        return paths - self._known_files


def _read_snapshot(path: Path) -> list[_Entry]:
    """Return the entries of a file, or none if it is corrupt. Raises OSError."""
    entries = []
    try:
        for row in msgpack.unpackb(path.read_bytes()):
            match row:
                case [str(actor), str(kind), bytes(text)]:
                    entries.append(_Entry(actor, Selector(SelectorKind(kind), text)))
    except ValueError, TypeError, msgpack.UnpackException:
        _log.error("pending purges unreadable", extra={"file": str(path)})
    return entries
