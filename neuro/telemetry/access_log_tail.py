"""Live tail of the access log for a few subscribers, each with a filter and a bounded queue.

Entries are delivered from the log's writer thread, which never waits. A slow subscriber loses
entries and receives the number lost.
"""

from __future__ import annotations

import asyncio
import fnmatch
from collections import deque
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Mapping, Sequence

    from neuro.telemetry.access_log_format import AccessLine

LISTENERS_MAX: Final = 8
"""Maximum concurrent subscribers."""
QUEUE_LINES_MAX: Final = 4_096
"""Maximum unread entries per subscriber: a few megabytes."""
PATTERN_LENGTH_MAX: Final = 256
_NAMES: Final = ("site", "host", "status", "cache_status", "path")


class TapInvalid(NeuroCacheError):
    """An access log filter is invalid, or the subscriber limit is reached."""

    code = "log_invalid"


@dataclass(frozen=True, slots=True)
class LineFilter:
    """Criteria for selecting access log entries. An empty string matches all; `path` is a glob."""

    host: str = ""
    status: str = ""  # 404, or 4xx
    word: str = ""
    path: str = ""
    is_of_site: Callable[[str], bool] | None = None  # Called with the entry's host.

    def admits(self, line: AccessLine) -> bool:
        """Whether an access log entry matches all criteria of the filter."""
        if self.word and line.word != self.word:
            return False
        if self.host and line.host != self.host:
            return False
        if self.is_of_site is not None and not self.is_of_site(line.host):
            return False
        if self.status and not fnmatch.fnmatchcase(str(line.status), self.status):
            return False
        return not self.path or fnmatch.fnmatchcase(line.target, self.path)


def parse_filter(words: Mapping[str, str], is_host_of: Callable[[str, str], bool]) -> LineFilter:
    """Build an access log filter from query parameters.

    Args:
        is_host_of: Given a site name and a host, returns whether that site serves the host.

    Raises:
        TapInvalid: A parameter is unknown or invalid.
    """
    for name, text in words.items():
        if name not in _NAMES:
            raise TapInvalid(f"unknown filter `{name}`: expected one of {', '.join(_NAMES)}")
        if len(text) > PATTERN_LENGTH_MAX:
            raise TapInvalid(
                f"invalid filter `{name}`: expected at most {PATTERN_LENGTH_MAX} characters"
            )
    status = words.get("status", "").lower().replace("x", "?")
    if status and (len(status) != 3 or status.strip("0123456789?")):
        raise TapInvalid(
            "invalid filter `status`: expected a code such as 404 or a class such as "
            f"4xx, got `{words['status']}`"
        )
    word = words.get("cache_status", "").upper()
    is_of_site = partial(is_host_of, words["site"]) if words.get("site") else None
    host, path = words.get("host", "").lower(), words.get("path", "")
    return LineFilter(host, status, word, path, is_of_site)


class Listener:
    """One subscriber's queue of access log entries, filled by the log's writer thread."""

    def __init__(self, wanted: LineFilter, lines_max: int) -> None:
        self._wanted = wanted
        self._lines: deque[AccessLine] = deque()
        self._lines_max = lines_max
        self._loop = asyncio.get_running_loop()
        self._has_some = asyncio.Event()
        self._offered = 0
        self._taken = 0

    def offer(self, lines: Sequence[AccessLine]) -> None:
        """Queue the entries that match the filter, dropping any excess. Runs in the log thread."""
        wanted = [line for line in lines if self._wanted.admits(line)]
        self._offered += len(wanted)
        for line in wanted:
            if len(self._lines) < self._lines_max:
                self._lines.append(line)
        if wanted:
            self._loop.call_soon_threadsafe(self._has_some.set)

    async def follow(self, silence_s: float) -> AsyncIterator[tuple[list[AccessLine], int]]:
        """Yield each batch of new entries with the number lost before it.

        An empty batch is yielded after `heartbeat_s` seconds without entries.
        """
        while True:
            try:
                async with asyncio.timeout(silence_s):
                    await self._has_some.wait()
            except TimeoutError:
                yield [], 0
                continue
            self._has_some.clear()
            offered = self._offered
            lines = [self._lines.popleft() for _ in range(len(self._lines))]
            lost = max(0, offered - self._taken - len(lines))
            self._taken = offered if lost else self._taken + len(lines)
            yield lines, lost


class AccessTap:
    """Distributor of live access log entries to a bounded number of subscribers."""

    def __init__(
        self,
        *,
        listeners_max: int = LISTENERS_MAX,
        lines_max: int = QUEUE_LINES_MAX,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_change = on_change
        self._listeners: tuple[Listener, ...] = ()  # Copy-on-write, for the log thread.
        self._listeners_max = listeners_max
        self._lines_max = lines_max

    @property
    def has_listeners(self) -> bool:
        """Whether the access log has any live subscribers."""
        return bool(self._listeners)

    def offer(self, lines: Sequence[AccessLine]) -> None:
        """Deliver new access log entries to all subscribers. Runs in the log thread."""
        for listener in self._listeners:
            listener.offer(lines)

    def listen(self, wanted: LineFilter) -> Listener:
        """Subscribe to future access log entries that match `line_filter`.

        Raises:
            TapInvalid: The subscriber limit is reached.
        """
        if len(self._listeners) >= self._listeners_max:
            raise TapInvalid(
                f"too many access log streams: the limit is {self._listeners_max}; close one"
            )
        listener = Listener(wanted, self._lines_max)
        self._listeners = (*self._listeners, listener)
        self._on_change()
        return listener

    def leave(self, listener: Listener) -> None:
        """Remove a subscriber from the live access log. Idempotent."""
        self._listeners = tuple(other for other in self._listeners if other is not listener)
        self._on_change()
