"""The purges that a node owes to the cluster, kept until they are committed.

The origin has already changed, so these purges cannot be rejected. Each cause has its own outbox,
so that a flood of one cannot displace or delay another.

The pending purges are saved as a snapshot in a new file, and the older files are then deleted. At a
restart, two processes write at once: the previous one saves what its last requests have caused.
The sender therefore adopts every file that it does not know. A purge may thus be committed twice.

No purge is dropped silently. An overflow and an unreadable file are reported as losses. A process
that cannot write its snapshot leaves an empty file, which needs no space, and is unreadable.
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

from neuro.cluster.coordination.call_codec import make_reader
from neuro.config.data_files import PURGE_OUTBOX
from neuro.engine.cache.purge_rule import MESSAGE_BYTES_MAX, PurgeInvalid, Selector, SelectorKind
from neuro.errors import NeuroCacheError
from neuro.util.backoff import Backoff
from neuro.util.service import Service, run_tasks
from neuro.util.stored_format import is_leftover, set_aside
from neuro.util.tasks import find_tick_delay_s, finish_in_thread, wait_until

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
ReportLoss = Callable[[Selector | None, str], None]
"""Takes a purge that is lost, or None if it is unknown, and the cause."""


class _Entry(NamedTuple):
    actor: str
    selector: Selector


class Outbox(Service):
    """The pending purges of one cause. The service saves them, and `send` commits them.

    Args:
        name: The start of the names of its files.
    """

    def __init__(
        self, data_dir: Path, name: str, report_loss: ReportLoss, count_max: int = PENDING_MAX
    ) -> None:
        self._report_loss = report_loss
        self._directory = data_dir / DIRECTORY_NAME
        self._name = name
        self._count_max = count_max
        self._pending: dict[_Entry, int] = {}  # With the number of the last `add`.
        self._pending_bytes = 0
        self._add_numbers = count()
        self._unsaved_marker = self._make_path()
        self._known_files: set[Path] = set()  # Those that the next snapshot replaces.
        self._file_lock = asyncio.Lock()
        self._is_unsaved = asyncio.Event()
        self._has_additions = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        with contextlib.suppress(OSError):  # The disk may be full when it is needed.
            self._directory.mkdir(mode=0o700, exist_ok=True)
        async with run_tasks(self._save_continually):
            yield
        await self.save()

    def add(self, selector: Selector, actor: str) -> bool:
        """Queue a purge. If the outbox is full, report its loss and return False."""
        self._is_unsaved.set()
        return self._add(_Entry(actor, selector))

    def _add(self, entry: _Entry) -> bool:
        if entry not in self._pending:
            is_full = (
                len(self._pending) >= self._count_max or self._pending_bytes > PENDING_BYTES_MAX
            )
            # The loss of anything else can be reported as a purge of everything.
            if is_full and entry.selector.kind is not SelectorKind.ALL:
                self._report_loss(entry.selector, "too many pending purges")
                return False
            self._pending_bytes += len(entry.selector.text)
        self._pending[entry] = next(self._add_numbers)
        self._has_additions.set()
        return True

    def remove(self, selector: Selector, actor: str) -> None:
        """Drop a pending purge. It must not have been due."""
        if self._pending.pop(_Entry(actor, selector), None) is not None:
            self._pending_bytes -= len(selector.text)
            self._is_unsaved.set()

    def is_pending(self, selector: Selector, actor: str) -> bool:
        """Whether no purge has been committed that started after the last `add`."""
        return _Entry(actor, selector) in self._pending

    @property
    def is_empty(self) -> bool:
        """Whether all purges are committed."""
        return not self._pending

    async def send(
        self,
        commit: Commit,
        *,
        pause_s: float = INTERVAL_S,
        idle_s: float = INTERVAL_S,
        is_due: Callable[[Selector], bool] = lambda _: True,
    ) -> None:
        """Commit batches until canceled. Successful ones start at least `pause_s` apart.

        While the outbox is empty, it looks for the files of another process every `idle_s`.
        """
        now_s = asyncio.get_running_loop().time
        backoff = Backoff(INTERVAL_S, RETRY_S_MAX)
        while True:
            self._has_additions.clear()
            await self._adopt_files()
            if not (batches := self._make_batches(is_due)):
                tick_s = idle_s if self.is_empty else INTERVAL_S
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(find_tick_delay_s(tick_s)):
                        await self._has_additions.wait()
                continue
            started_s = now_s()
            if await self._try_commit_all(commit, batches):
                backoff.reset()
                await asyncio.sleep(started_s + pause_s - now_s())
            else:
                await backoff.wait()

    async def flush(self, commit: Commit) -> None:
        """Commit all purges without a pause, until an attempt fails. `send` must have ended."""
        while batches := self._make_batches(lambda _: True):
            if not await self._try_commit_all(commit, batches):
                return

    async def save(self) -> None:
        """Make the pending purges durable, or else their loss."""
        async with self._file_lock:
            if not self._is_unsaved.is_set():
                return
            self._is_unsaved.clear()
            try:
                await finish_in_thread(partial(self._write_snapshot, list(self._pending)))
            except OSError as error:
                _log.warning("pending purges not saved", extra={"reason": str(error)})
                with contextlib.suppress(OSError):
                    await finish_in_thread(self._unsaved_marker.touch)
                    self._known_files.add(self._unsaved_marker)

    async def wait_for_adoption(self, timeout_s: float) -> None:
        """Wait until another process has committed the saved purges, and deleted their files."""

        def is_adopted() -> bool:
            return not any(map(os.path.exists, self._known_files.copy()))

        await wait_until(is_adopted, timeout_s)
        is_saved = not self._is_unsaved.is_set() and not self._file_lock.locked()
        if is_saved and self._known_files and is_adopted():  # Later snapshots need not repeat them.
            self._pending.clear()
            self._pending_bytes = 0

    # ------------------------------------------------------------- sending

    def _make_batches(self, is_due: Callable[[Selector], bool]) -> dict[str, dict[_Entry, int]]:
        """Return the oldest entries that are due, by actor."""
        batches = defaultdict[str, dict[_Entry, int]](dict)
        size_bytes = 0
        due = (each for each in self._pending.items() if is_due(each[0].selector))
        for position, (entry, number) in enumerate(due):
            if position == BATCH_MAX or size_bytes > BATCH_BYTES_MAX:
                break
            batches[entry.actor][entry] = number
            size_bytes += len(entry.selector.text)
        return batches

    async def _try_commit_all(self, commit: Commit, batches: dict[str, dict[_Entry, int]]) -> bool:
        attempts = [self._try_commit(commit, *each) for each in batches.items()]
        return all(await asyncio.gather(*attempts))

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
        self._is_unsaved.set()
        return True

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
            path = self._make_path()
            PURGE_OUTBOX.write(path, msgpack.packb(rows))
            self._known_files.add(path)
        for path in replaced:
            path.unlink(missing_ok=True)
            self._known_files.remove(path)

    def _make_path(self) -> Path:
        return self._directory / f"{self._name}-{os.urandom(8).hex()}"

    async def _adopt_files(self) -> None:
        if self._file_lock.locked():
            return  # The directory may already have this process's next file.
        async with self._file_lock:
            for path in self._list_unknown_files():
                await self._adopt_file(path)

    async def _adopt_file(self, path: Path) -> None:
        """Take over a file's purges. It stays until the next snapshot."""
        try:
            entries = await finish_in_thread(partial(PURGE_OUTBOX.read, path, _decode))
        except FileNotFoundError:
            return  # Its writer has replaced it.
        except (OSError, ValueError) as error:
            self._report_loss(None, "pending purges unreadable")
            if await finish_in_thread(partial(set_aside, path, str(error))):
                return
            entries = []
        self._known_files.add(path)
        for entry in entries:
            self._add(entry)

    def _list_unknown_files(self) -> set[Path]:
        try:
            paths = {path for path in self._directory.iterdir() if path.name.startswith(self._name)}
        except OSError:
            return set()
        return {path for path in paths - self._known_files if not is_leftover(path)}


def _decode(content: bytes) -> list[_Entry]:
    rows = make_reader(list[tuple[str, SelectorKind, bytes]])(msgpack.unpackb(content))
    return [_Entry(actor, Selector(kind, text)) for actor, kind, text in rows]
