"""What a node notes about itself once a second, for whoever looks later.

Owns the pace, the judgement of origins, the history of rates and its file. Never on a request's
path: it reads counters that are kept anyway.
"""

from __future__ import annotations

import asyncio
import logging
import random
import struct
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from neuro.cache.key import primary_of, url_of
from neuro.tasks import keep_running
from neuro.telemetry.metrics import HIT_OUTCOMES, OUTCOMES
from neuro.telemetry.time_series import History, read_counters
from neuro.telemetry.top_k import NAMES_MAX, WINDOW_S, WINDOWS, Figures, add_up, find_largest

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from pathlib import Path

    from neuro.clock import Clock
    from neuro.server.edge import EdgeService

SAMPLE_INTERVAL_S = 5.0
WINDOW_SAMPLES = 6  # half a minute: long enough to smooth one lost packet, short enough to act on
FILE_NAME: Final = "history"
TURN_S: Final = 1.0
SAVE_TURNS: Final = 60
"""What a crash costs at most: a minute of the picture, nothing else."""
_HEALTH_TURNS: Final = round(SAMPLE_INTERVAL_S / TURN_S)
_MS_PER_S: Final = 1_000

_log = logging.getLogger("neuro.server")
BLOCK_RECORDS_MAX: Final = 100
"""Looked at of what is drained ten times a second: 2 ms of the event loop a second at most."""
KEPT: Final = 200
"""Names of a window that is over."""
URL_LENGTH_MAX: Final = 2_048
OBJECTS_HOST: Final = "object API"
"""Stands among the hosts for what has none."""
_RECORD: Final = struct.Struct("=QQQQQQIHBBQ")  # nc_access of zig/include/neurocache.h
_HITS: Final = frozenset(OUTCOMES.index(name) for name in HIT_OUTCOMES)


class NodeWatch:
    """`start` once the edge serves, then `stop`."""

    def __init__(
        self, directory: Path, find_key: Callable[[int], bytes | None], clock: Clock
    ) -> None:
        self._file = directory / FILE_NAME
        self._clock = clock
        self._task: asyncio.Task[None] | None = None
        self.health = OriginHealth()
        self.history = History()
        self.traffic = Traffic(find_key)

    def start(self, edge: EdgeService) -> None:
        """Takes over what the last process noted, and goes on."""
        try:
            data = self._file.read_bytes()
        except OSError:
            data = b""
        if data and not self.history.restore(data, self._clock.wall_ms() / _MS_PER_S):
            _log.info(
                "dashboard history discarded, incompatible format", extra={"file": str(self._file)}
            )
        self._task = keep_running(lambda: self._run(edge), "watch")

    async def stop(self) -> None:
        """Ends, and keeps the history for the next process. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])
            self._save(self.history.pack())

    async def _run(self, edge: EdgeService) -> None:
        loop = asyncio.get_running_loop()
        subscription = edge.access.subscribe(pick=self.traffic.pick)
        turn = 0
        try:
            while True:
                origins = edge.upstream_stats()
                counters = read_counters(edge.stats(), origins)
                self.history.add(loop.time(), self._clock.wall_ms() / _MS_PER_S, counters)
                self.traffic.turn(loop.time())
                if turn % _HEALTH_TURNS == 0:
                    self.health.sample(origins)
                turn += 1
                if turn % SAVE_TURNS == 0:
                    await asyncio.to_thread(self._save, self.history.pack())
                await asyncio.sleep(TURN_S - loop.time() % TURN_S)
        finally:
            edge.access.unsubscribe(subscription)

    def _save(self, data: bytes) -> None:
        """Whole or not at all. It is a picture, not a promise: nothing waits for the disk."""
        draft = self._file.with_suffix(".new")
        try:
            draft.write_bytes(data)
            draft.replace(self._file)
        except OSError as error:
            _log.warning("dashboard history write failed", extra={"reason": error.strerror})


# -- Whether an origin works, judged from real exchanges. Sends nothing by itself: an idle origin is
# `idle`, not healthy.


class OriginHealth:
    """`ok`, `failing` (errors only), `degraded` (both) or `idle`, over half a minute."""

    def __init__(self) -> None:
        self._samples: dict[str, deque[tuple[int, int]]] = {}

    def sample(self, origins: Mapping[str, Mapping[str, Any]]) -> None:
        """Notes the counters; called every SAMPLE_INTERVAL_S."""
        for origin, stats in origins.items():
            window = self._samples.setdefault(origin, deque(maxlen=WINDOW_SAMPLES))
            window.append(_count(stats))

    def judge(self, origin: str, stats: Mapping[str, Any]) -> str:
        """The word for what happened since the oldest sample."""
        answers, errors = _count(stats)
        window = self._samples.get(origin)
        if window:
            answers -= window[0][0]
            errors -= window[0][1]
        if errors:
            return "degraded" if answers else "failing"
        return "ok" if answers else "idle"


def _count(stats: Mapping[str, Any]) -> tuple[int, int]:
    """Answers, and exchanges that failed or answered 5xx."""
    server_errors = stats["status_class"][5]
    return sum(stats["status_class"]) - server_errors, sum(stats["errors"].values()) + server_errors


# -- What a node is asked for most, as a sample of its access events tells it. A page is named by
# the object that answered; answers that came from none are counted, not named.


class _Window:
    """Figures by name for one minute."""

    def __init__(self, begun_s: float) -> None:
        self.begun_s = begun_s
        self.urls: dict[str, Figures] = {}
        self.hosts: dict[str, Figures] = {}
        self.total: Figures = [0, 0, 0]
        """Requests, hits, bytes of bodies, as of each name."""
        self.unnamed = 0

    def close(self) -> None:
        """Keeps what came most."""
        self.urls, self.hosts = find_largest(self.urls, KEPT), find_largest(self.hosts, KEPT)


class Traffic:
    """Top URLs and hosts of the last minutes."""

    def __init__(self, find_key: Callable[[int], bytes | None]) -> None:
        """`find_key` gives the key of an object by its handle, while it is there."""
        self._find_key = find_key
        self._windows: deque[_Window] = deque([_Window(0.0)], maxlen=WINDOWS)
        self._now_s = 0.0
        self._names: dict[tuple[int, int], tuple[str, str]] = {}

    def turn(self, now_s: float) -> None:
        """Called once a second: begins another window when one is over."""
        self._now_s = now_s
        window = self._windows[-1]
        if not window.begun_s:
            window.begun_s = now_s
        elif now_s - window.begun_s >= WINDOW_S:
            window.close()
            self._windows.append(_Window(now_s))
            self._names.clear()

    def pick(self, block: bytes) -> bytes:
        """Looks at some of a block of records; leaves none for a queue."""
        count = len(block) // _RECORD.size
        step = -(-count // BLOCK_RECORDS_MAX)
        window = self._windows[-1]
        for index in range(random.randrange(step), count, step):
            row = _RECORD.unpack_from(block, index * _RECORD.size)
            self._count(window, row, step)
        if len(window.urls) > NAMES_MAX:
            window.urls = find_largest(window.urls, NAMES_MAX // 2)
            window.hosts = find_largest(window.hosts, NAMES_MAX // 2)
        return b""

    def describe(
        self, count: int, is_wanted: Callable[[str], bool] | None = None
    ) -> dict[str, Any]:
        """For JSON: estimates for the last minutes, most requests first; `is_wanted` of URLs."""
        is_host_wanted = None if is_wanted is None else lambda host: is_wanted(f"http://{host}")
        begun_s = self._windows[0].begun_s
        requests, hits, size = (sum(w.total[i] for w in self._windows) for i in range(3))
        return {
            "seconds": round(self._now_s - begun_s, 1),
            "requests": requests,
            "hits": hits,
            "bytes": size,
            "unnamed": sum(window.unnamed for window in self._windows),
            "urls": _rank([window.urls for window in self._windows], count, is_wanted),
            "hosts": _rank([window.hosts for window in self._windows], count, is_host_wanted),
        }

    def _count(self, window: _Window, row: tuple[int, ...], weight: int) -> None:
        _, high, low, _, size, handle, _, _, outcome, _, _ = row
        is_hit = outcome in _HITS
        _add(window.total, is_hit, size, weight)
        name = self._find_name((high, low), handle)
        if name is None:
            window.unnamed += weight
            return
        url, host = name
        _add(window.urls.setdefault(url, [0, 0, 0]), is_hit, size, weight)
        _add(window.hosts.setdefault(host, [0, 0, 0]), is_hit, size, weight)

    def _find_name(self, key_hash: tuple[int, int], handle: int) -> tuple[str, str] | None:
        """URL and host of the object that answered; None where there was none, or it is gone."""
        name = self._names.get(key_hash)
        if name is not None or not handle:
            return name
        key = self._find_key(handle)
        if key is None:
            return None
        url = url_of(primary_of(key))[:URL_LENGTH_MAX].decode("latin-1")
        host = url.partition("://")[2].partition("/")[0] or OBJECTS_HOST
        if len(self._names) > NAMES_MAX:
            self._names.clear()
        self._names[key_hash] = name = (url, host)
        return name


def _add(figures: Figures, is_hit: bool, size: int, weight: int) -> None:
    figures[0] += weight
    figures[1] += weight * is_hit
    figures[2] += weight * size


def _rank(
    windows: list[dict[str, Figures]], count: int, is_wanted: Callable[[str], bool] | None
) -> list[dict[str, Any]]:
    """Rows of what came most in all windows together."""
    return [
        {"name": name, "requests": requests, "hits": hits, "bytes": size}
        for name, (requests, hits, size) in find_largest(add_up(windows, is_wanted), count).items()
    ]
