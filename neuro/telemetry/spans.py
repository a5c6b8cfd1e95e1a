"""Where the time of a request went, as other programs' traces tell it: W3C Trace Context.

Owns spans, the one that a task works for, and who is traced: whoever asks says so in `traceparent`,
else one request of some. Never sends anything: spans that are over go to a recorder. What the
engine answers by itself has none (docs/development/internals/telemetry.md).
"""

from __future__ import annotations

import contextlib
import random
import re
import secrets
import time
from contextvars import ContextVar
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

PARENT: Final = b"traceparent"
_VALUE: Final = re.compile(
    rb"(?!ff)([0-9a-f]{2})-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(-.*)?"
)
_IS_SAMPLED: Final = 1
TEXT_LENGTH_MAX: Final = 1_024
"""Of a fact; thousands of spans may wait for a collector, and anybody may send long URLs."""

Line = tuple[bytes, bytes]
Facts = dict[str, str | int | bool]


class Recorder(Protocol):
    """Takes spans that are over."""

    every: int
    """One request of so many is traced, of those that nobody traces yet; 0: none of them."""

    def take(self, span: Span) -> None:
        """Returns at once."""
        ...


class Span:
    """A piece of work, from its making to `end`."""

    __slots__ = (
        *("_recorder", "ended_ns", "facts", "failure", "id", "is_client", "name"),
        *("parent", "started_ns", "trace"),
    )

    def __init__(self, recorder: Recorder, name: str, trace: str, parent: str) -> None:
        self._recorder = recorder
        self.name = name
        self.trace = trace
        self.parent = parent  # empty: the first of its trace
        self.id = secrets.token_hex(8)
        self.is_client = False  # whether another program works meanwhile
        self.facts: Facts = {}
        self.failure = ""
        self.started_ns = time.time_ns()
        self.ended_ns = 0

    def begin(self, name: str) -> Span:
        """A part of this one."""
        return Span(self._recorder, name, self.trace, self.id)

    def end(self, facts: Mapping[str, str | int | bool], failure: str = "") -> None:
        """It is over; only the first call counts."""
        if not self.ended_ns:
            self.ended_ns = time.time_ns()
            self.facts |= {
                name: fact[:TEXT_LENGTH_MAX] if isinstance(fact, str) else fact
                for name, fact in facts.items()
            }
            self.failure = failure
            self._recorder.take(self)

    def mark(self, lines: Iterable[Line]) -> list[Line]:
        """The field lines of a request that is sent for this span."""
        value = f"00-{self.trace}-{self.id}-01".encode("ascii")
        return [*(line for line in lines if line[0].lower() != PARENT), (PARENT, value)]


CURRENT: Final[ContextVar[Span | None]] = ContextVar("span", default=None)
"""What this task works for; None for nearly all requests, which are not traced."""


_recorders: Final[list[Recorder]] = []
"""Of this process: at most one."""


@contextlib.contextmanager
def tracing(recorder: Recorder) -> Iterator[None]:
    """Requests that begin meanwhile may be traced."""
    _recorders.append(recorder)
    try:
        yield
    finally:
        _recorders.remove(recorder)


def is_tracing() -> bool:
    """Whether any request may be traced."""
    return bool(_recorders)


def begin_request(name: str, lines: Iterable[Line]) -> Span | None:
    """The span of a request with these field lines; None: it is not traced.

    Source: W3C Trace Context, sections 3.2 and 4.3: two lines, or a malformed one, are as none.
    """
    if not _recorders:
        return None
    recorder = _recorders[0]
    found = [value for field, value in lines if field.lower() == PARENT]
    match = _VALUE.fullmatch(found[0]) if len(found) == 1 else None
    if match is None or (match[1] == b"00" and match[5]):
        if not recorder.every or random.randrange(recorder.every):
            return None
        return Span(recorder, name, secrets.token_hex(16), "")
    if not int(match[4], 16) & _IS_SAMPLED:
        return None
    return Span(recorder, name, match[2].decode("ascii"), match[3].decode("ascii"))
