"""Background service that moves the engine's request samples to SQLite, and queries them.

The engine samples (zig/src/shared/request_history.zig), so the work here does not follow the
request rate. One thread decodes and writes. While the disk fails or stalls, samples are dropped.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import sqlite3
import struct
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from neuro.telemetry.access_log_tail import TapInvalid
from neuro.telemetry.access_records import (
    SYNTHETIC_REASONS,
    anonymize_client,
    format_client,
    read_texts,
)
from neuro.telemetry.metrics import OUTCOMES
from neuro.telemetry.miss_causes import list_causes
from neuro.telemetry.request_history_store import HistoryStore, Sample, Selection
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Iterator, Mapping

    from neuro.config import Config
    from neuro.server.edge_service import EdgeService
    from neuro.util.clock import Clock

FILE_BYTES_MAX: Final = 64 << 20
"""Size of the history on disk, which holds about 250,000 samples."""
WRITE_INTERVAL_S: Final = 5.0
_IDLE_INTERVAL_S: Final = 600
"""How often a node without traffic deletes expired requests."""
_FINAL_WRITE_TIMEOUT_S: Final = 0.5
"""Short, because new connections wait for this during a restart."""
_DURATION: Final = struct.Struct("=III")  # NC_HISTORY_DURATIONS of zig/include/neurocache.h
_MISS_OUTCOMES: Final = ("miss", "revalidated", "bypass")
_log = logging.getLogger("neuro.server")


class RequestHistory:
    """This node's part of the request history."""

    def __init__(self, get_config: Callable[[], Config], edge: EdgeService, clock: Clock) -> None:
        self._get_config, self._edge, self._clock = get_config, edge, clock
        data_dir, log = get_config().node.data_dir, get_config().log
        self._is_enabled = log.history
        self._store = HistoryStore(data_dir, FILE_BYTES_MAX, log.history_age_ms // 1_000)
        self._thread = ThreadPoolExecutor(1, "request-history")
        self._task: asyncio.Task[None] | None = None
        self._written_s = clock.wall_s()
        self.error: str | None = None
        """Why the last write, or the deletion of a disabled history, has failed."""

    def start(self) -> None:
        """Start recording. If the history is disabled, delete it, because nothing would expire."""
        if self._is_enabled:
            self._task = keep_running(self._run, "request history")
        else:
            self._thread.submit(self._delete)

    async def stop(self) -> None:
        """Write the pending samples, and stop."""
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._flush(), _FINAL_WRITE_TIMEOUT_S)
        self._thread.shutdown(wait=False, cancel_futures=True)

    async def query(self, parameters: Mapping[str, str]) -> AsyncGenerator[str, None]:
        """Yield an empty string, and then the result's tables and `error` as a JSON array.

        This is the form that `neuro.peers.access_log_relay` carries between nodes.

        Args:
            parameters: `selection` is a `Selection` as a JSON array.

        Raises:
            TapInvalid: The history is disabled.
        """
        if not self._is_enabled:
            raise TapInvalid("the request history is disabled by `log.history`")
        yield ""
        await self._flush()
        try:
            selection = Selection(*json.loads(parameters["selection"]))
            tables = await asyncio.wrap_future(self._thread.submit(self._store.query, selection))
        except (OSError, sqlite3.Error, KeyError, TypeError, ValueError) as error:
            yield json.dumps([{}, f"cannot read the request history: {error}"])
        else:
            yield json.dumps([tables, self.error])

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(WRITE_INTERVAL_S)
            await self._flush()

    async def _flush(self) -> None:
        batch, now_s = self._edge.drain_history(), self._clock.wall_s()
        if not (any(batch) or self.error) and abs(now_s - self._written_s) < _IDLE_INTERVAL_S:
            return
        self._written_s = now_s
        try:
            await asyncio.wrap_future(self._thread.submit(self._write, now_s, *batch))
        except (OSError, sqlite3.Error) as error:
            if self.error is None:
                _log.warning("request history paused", extra={"reason": str(error)})
            self.error = (
                f"the request history is paused: cannot write `{self._store.file}`: {error}"
            )
        else:
            if self.error is not None:
                _log.info("request history resumed")
            self.error = None

    def _delete(self) -> None:
        try:
            self._store.delete()
        except OSError as error:
            self.error = f"cannot delete the disabled request history: {error}"

    def _write(self, now_s: int, samples: bytes, durations: bytes) -> None:
        titles, counts = list(self._edge.sites.rows), Counter[tuple[str, int]]()
        for row, duration_us, count in _DURATION.iter_unpack(durations):
            counts[titles[row], duration_us] += count
        self._store.add(now_s, list(self._decode(samples)), counts)

    def _decode(self, samples: bytes) -> Iterator[Sample]:
        masking = self._get_config().log.access_clients
        for _, text in read_texts(samples):
            response, causes, header_lines = text.selecting.split(b"\0", 2)
            scheme, weight, status, outcome_index, reason = response.decode("ascii").split(" ")
            outcome, is_from_rule = OUTCOMES[int(outcome_index)], reason.isdecimal()
            # A query string can contain credentials.
            path, mark, _query = text.target.partition(b"?")
            host = text.authority.decode("latin-1")
            yield Sample(
                time_s=text.received_us // 1_000_000,
                kind=_classify(int(status), is_miss=outcome in _MISS_OUTCOMES and not is_from_rule),
                weight=int(weight),
                site=self._edge.sites.find_title(text.authority),
                client=anonymize_client(format_client(text.address), masking),
                agent=text.agent.decode("utf-8", "backslashreplace"),
                method=text.method.decode("latin-1"),
                # The path becomes part of a suggested setting, so `*` must be encoded too.
                url=f"{scheme}://{host}" + quote(path + mark, safe="/%:@+,;=()?"),
                status=int(status),
                outcome=outcome,
                reason=SYNTHETIC_REASONS[int(reason)] if is_from_rule else reason,
                causes=" ".join(list_causes(reason, causes, header_lines)),
            )


def _classify(status: int, *, is_miss: bool) -> str:
    if status >= 400:
        return "5xx" if status >= 500 else "4xx"
    return "misses" if is_miss else "other"
