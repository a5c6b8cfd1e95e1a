"""Live tail of the access log for a few subscribers, each with a filter and a bounded queue.

The engine formats the entries, and a worker thread filters them. A slow subscriber loses
entries and receives the number lost.
"""

from __future__ import annotations

import asyncio
import fnmatch
import ipaddress
import json
from collections import deque
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.errors import NeuroCacheError
from neuro.util.units import unmap_network

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence

SUBSCRIBERS_MAX: Final = 8
"""Maximum concurrent subscribers."""
QUEUE_LINES_MAX: Final = 4_096
"""Maximum unread entries per subscriber: a few megabytes."""
PATTERN_LENGTH_MAX: Final = 256
HEARTBEAT_INTERVAL_S: Final = 10.0
"""Idle time after which an SSE comment is sent, so that a disconnected client is detected."""
_MERGED_BLOCKS_MAX: Final = 16
"""Blocks of all members that wait for the reader. Beyond it, the members drop entries."""
_EVENT_LENGTH_MAX: Final = 1 << 20
_FILTERED_FIELDS: Final = ("client", "host", "target", "status", "cache")
_NAMES: Final = ("site", "host", "status", "cache_status", "path", "client")


class TapInvalid(NeuroCacheError):
    """An access log filter is invalid, or the subscriber limit is reached."""

    code = "log_invalid"


class AccessLine(NamedTuple):
    """An access log entry as JSON text, with the fields that filters test."""

    text: str
    client: str | None
    host: str
    target: str
    status: int
    cache_status: str


@dataclass(frozen=True, slots=True)
class LineFilter:
    """Criteria for selecting access log entries. An empty string matches all; `path` is a glob."""

    host: str = ""
    status: str = ""  # 404, or 4xx
    cache_status: str = ""
    path: str = ""
    is_of_site: Callable[[str], bool] | None = None  # Called with the entry's host.
    clients: ipaddress.IPv4Network | ipaddress.IPv6Network | None = None

    def matches(self, line: AccessLine) -> bool:
        """Whether an access log entry matches all criteria of the filter."""
        if self.cache_status and line.cache_status != self.cache_status:
            return False
        if self.host and line.host != self.host:
            return False
        if self.is_of_site is not None and not self.is_of_site(line.host):
            return False
        if self.clients is not None and not (
            line.client and ipaddress.ip_address(line.client) in self.clients
        ):
            return False
        if self.status and not fnmatch.fnmatchcase(str(line.status), self.status):
            return False
        return not self.path or fnmatch.fnmatchcase(line.target, self.path)


def parse_filter(
    parameters: Mapping[str, str], is_host_of: Callable[[str, str], bool]
) -> LineFilter:
    """Build an access log filter from query parameters.

    Args:
        is_host_of: Given a site name and a host, returns whether that site serves the host.

    Raises:
        TapInvalid: A parameter is unknown or invalid.
    """
    for name, text in parameters.items():
        if name not in _NAMES:
            raise TapInvalid(f"unknown filter `{name}`: expected one of {', '.join(_NAMES)}")
        if len(text) > PATTERN_LENGTH_MAX:
            raise TapInvalid(
                f"invalid filter `{name}`: expected at most {PATTERN_LENGTH_MAX} characters"
            )
    status = parameters.get("status", "").lower().replace("x", "?")
    if status and (len(status) != 3 or status.strip("0123456789?")):
        raise TapInvalid(
            "invalid filter `status`: expected a code such as 404 or a class such as "
            f"4xx, got `{parameters['status']}`"
        )
    cache_status = parameters.get("cache_status", "").upper()
    is_of_site = partial(is_host_of, parameters["site"]) if parameters.get("site") else None
    host, path = parameters.get("host", "").lower(), parameters.get("path", "")
    client = parameters.get("client", "")
    try:
        clients = unmap_network(ipaddress.ip_network(client, strict=False)) if client else None
    except ValueError:
        raise TapInvalid(
            "invalid filter `client`: expected an IP address or a network such as 192.0.2.0/24, "
            f"got `{client}`"
        ) from None
    return LineFilter(host, status, cache_status, path, is_of_site, clients)


class Subscriber:
    """One subscriber's queue of access log entries, filled by a worker thread."""

    def __init__(self, line_filter: LineFilter, lines_max: int) -> None:
        self._line_filter = line_filter
        self._lines: deque[AccessLine] = deque()
        self._lines_max = lines_max
        self._loop = asyncio.get_running_loop()
        self._has_some = asyncio.Event()
        self._offered = 0
        self._taken = 0

    def offer(self, lines: Sequence[AccessLine], lost: int) -> None:
        """Queue the matching entries, dropping any excess. The engine has dropped `lost` more."""
        matching = [line for line in lines if self._line_filter.matches(line)]
        for line in matching:
            if len(self._lines) < self._lines_max:
                self._lines.append(line)
        self._offered += len(matching) + lost
        if matching or lost:
            self._loop.call_soon_threadsafe(self._has_some.set)

    async def follow(self, heartbeat_s: float) -> AsyncIterator[tuple[list[AccessLine], int]]:
        """Yield each batch of new entries with the number lost before it.

        An empty batch is yielded after `heartbeat_s` seconds without entries.
        """
        while True:
            try:
                async with asyncio.timeout(heartbeat_s):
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
        subscribers_max: int = SUBSCRIBERS_MAX,
        lines_max: int = QUEUE_LINES_MAX,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_change = on_change
        self._subscribers: tuple[Subscriber, ...] = ()  # Copy-on-write, for the worker thread.
        self._subscribers_max = subscribers_max
        self._lines_max = lines_max

    @property
    def has_subscribers(self) -> bool:
        """Whether the access log has any live subscribers."""
        return bool(self._subscribers)

    def offer(self, block: bytes) -> None:
        """Deliver JSON lines of the engine to all subscribers. May run in a worker thread."""
        lines, lost = [], 0
        for text in block.decode("ascii").splitlines():
            entry = json.loads(text)
            if "lost" in entry:
                lost += entry["lost"]
            else:
                lines.append(AccessLine(text, *map(entry.get, _FILTERED_FIELDS)))
        for subscriber in self._subscribers:
            subscriber.offer(lines, lost)

    def subscribe(self, line_filter: LineFilter) -> Subscriber:
        """Subscribe to future access log entries that match `line_filter`.

        Raises:
            TapInvalid: The subscriber limit is reached.
        """
        if len(self._subscribers) >= self._subscribers_max:
            raise TapInvalid(
                f"too many access log streams: the limit is {self._subscribers_max}; close one"
            )
        subscriber = Subscriber(line_filter, self._lines_max)
        self._subscribers = (*self._subscribers, subscriber)
        self._on_change()
        return subscriber

    def unsubscribe(self, subscriber: Subscriber) -> None:
        """Remove a subscriber from the live access log. Idempotent."""
        self._subscribers = tuple(other for other in self._subscribers if other is not subscriber)
        self._on_change()


async def stream_events(tap: AccessTap, line_filter: LineFilter) -> AsyncGenerator[str]:
    """Yield the matching entries as server-sent events, after one empty string once subscribed.

    Raises:
        TapInvalid: The subscriber limit is reached.
    """
    listener = tap.subscribe(line_filter)
    try:
        yield ""
        yield ": follows\n\n"
        async for lines, lost in listener.follow(HEARTBEAT_INTERVAL_S):
            events = [f"event: lost\ndata: {json.dumps({'lost': lost})}\n\n"] if lost else []
            events += [f"data: {line.text}\n\n" for line in lines]
            yield "".join(events) or ": silence\n\n"
    finally:
        tap.unsubscribe(listener)


async def merge_streams(
    streams: Mapping[int, AsyncGenerator[str]], own: int
) -> AsyncGenerator[str]:
    """Merge the members' streams, which are like that of `stream_events`, by node ID.

    Each event gains the field `node`. If another member's stream fails or ends, an `excluded` event
    reports it, and the merged stream continues.

    Raises:
        TapInvalid: The stream of node `own` cannot be opened.
    """
    blocks = asyncio.Queue[str](_MERGED_BLOCKS_MAX)

    async def forward(node: int) -> None:
        reason, rest = "the connection has ended", ""
        try:
            async with aclosing(streams[node]) as stream:
                async for block in stream:
                    events, end, rest = (rest + block).rpartition("\n\n")
                    if len(rest) > _EVENT_LENGTH_MAX:
                        raise TapInvalid("it sent an oversized event")
                    if end:
                        labeled = f"\n{events}".replace("\ndata: {", f'\ndata: {{"node":{node},')
                        await blocks.put(labeled[1:] + end)
        except TapInvalid as error:
            reason = error.message
        document = json.dumps({"node": node, "error": reason})
        await blocks.put(f"event: excluded\ndata: {document}\n\n")

    first = await anext(streams[own])
    tasks = [asyncio.create_task(forward(node)) for node in streams]
    try:
        await asyncio.sleep(0)  # A task closes its stream only if it has started.
        yield first
        while True:
            yield await blocks.get()
    finally:
        for task in tasks:
            task.cancel()
