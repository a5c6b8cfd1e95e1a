"""The cells of the throughput benchmark: a protocol, an object, a load and a condition."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple

from bench.configs.origin import BIG_BYTES, PAGE_BYTES, PHOTO_BYTES

PROTOCOLS: Final = {"h1": "HTTP/1.1", "h2": "HTTP/2", "h3": "HTTP/3"}
LOSS_PERCENT: Final = 1
WORKING_SET_FACTOR: Final = 10
"""The size of all objects in a large cache, relative to the server's memory limit."""


class Condition(Enum):
    """The state of the cache and of the network."""

    MEMORY = ""
    LOSS = f"{LOSS_PERCENT}% packet loss"
    LARGE_CACHE = f"cache of {WORKING_SET_FACTOR} times the memory"


class Content(NamedTuple):
    """A response of the origin, and the load for it on each core of a server.

    Attributes:
        segment: The path segment that selects the response.
        connections: Open connections at saturation.
        streams: Outstanding requests on each of them, except with HTTP/1.1, which has one.
        paced_connections: Open connections at the fixed rate.
        connection_rate: Requests per second on each of them.
    """

    title: str
    segment: str
    body_bytes: int
    connections: int
    streams: int
    paced_connections: int
    connection_rate: int


PAGE: Final = Content("12 KiB", "page", PAGE_BYTES, 32, 8, 40, 50)
LOSSY_PAGE: Final = PAGE._replace(paced_connections=10)
"""A lower rate, so that all servers together use only a small part of the core that they share."""
FILE: Final = Content("2 MB", "big", BIG_BYTES, 8, 1, 4, 25)
IMAGE: Final = Content("300 kB", "photo", PHOTO_BYTES, 8, 4, 8, 40)


@dataclass(frozen=True)
class Cell:
    """One measurement of all servers that support its protocol.

    Attributes:
        is_paced: Whether the client sends at a fixed rate. Otherwise it saturates the server.
    """

    protocol: str
    content: Content
    is_paced: bool
    condition: Condition = Condition.MEMORY

    @property
    def name(self) -> str:
        """The name on the command line and in the file of results, such as `h2-page-latency`."""
        subject = {FILE: "2MB", IMAGE: "large-cache"}.get(self.content, "page")
        loss = "-loss" if self.condition is Condition.LOSS else ""
        return f"{self.protocol}-{subject}{loss}{'-latency' if self.is_paced else ''}"

    @property
    def title(self) -> str:
        """The description in tables."""
        parts = PROTOCOLS[self.protocol], self.content.title, self.condition.value
        return ", ".join(filter(None, parts))

    @property
    def may_share_cores(self) -> bool:
        """Whether the result is valid if all servers run at the same time.

        Another server hardly changes the CPU time for a file in memory, or a latency that
        retransmission timers determine. It does change other latencies, and what the disk can
        deliver. For pages, a node's learning takes a fixed time per second, which a part of a core
        would divide among fewer requests.
        """
        if self.condition is Condition.MEMORY:
            return self.content == FILE and not self.is_paced
        return self.condition is Condition.LOSS


DEFAULT_CELLS: Final = (
    *(Cell(protocol, content, False) for content in (PAGE, FILE) for protocol in PROTOCOLS),
    *(Cell(protocol, content, True) for content in (PAGE, FILE) for protocol in PROTOCOLS),
    *(Cell(protocol, LOSSY_PAGE, True, Condition.LOSS) for protocol in ("h2", "h3")),
    Cell("h2", IMAGE, False, Condition.LARGE_CACHE),
)
_OPTIONAL_CELLS: Final = (
    Cell("h2", IMAGE, True, Condition.LARGE_CACHE),
    *(Cell(protocol, FILE, False, Condition.LOSS) for protocol in ("h2", "h3")),
)
CELLS: Final = {cell.name: cell for cell in (*DEFAULT_CELLS, *_OPTIONAL_CELLS)}
