"""Distributed tracing of slow-path requests, with W3C Trace Context propagation.

A request is traced if its `traceparent` header says so, or else by random sampling. Finished spans
go to a `Recorder`. Requests that the engine serves by itself have no spans
(docs/development/internals/telemetry.md).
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
"""Maximum length of an attribute value. Thousands of spans can be queued, and URLs can be long."""

Header = tuple[bytes, bytes]
Attributes = dict[str, str | int | bool]


class Recorder(Protocol):
    """A sink for finished trace spans."""

    every: int
    """Sample one in this many requests that have no `traceparent`; 0 for none."""

    def record(self, span: Span) -> None:
        """Accept a finished span without blocking."""
        ...


class Span:
    """A trace span: one timed operation, from the object's creation until `end`."""

    __slots__ = (
        *("_recorder", "ended_ns", "attributes", "failure", "id", "is_client", "name"),
        *("parent", "started_ns", "trace"),
    )

    def __init__(self, recorder: Recorder, name: str, trace: str, parent: str) -> None:
        self._recorder = recorder
        self.name = name
        self.trace = trace
        self.parent = parent  # Empty for a root span.
        self.id = secrets.token_hex(8)
        self.is_client = False  # Whether it covers an outgoing request.
        self.attributes: Attributes = {}
        self.failure = ""
        self.started_ns = time.time_ns()
        self.ended_ns = 0

    def begin(self, name: str) -> Span:
        """Start a child span of this span."""
        return Span(self._recorder, name, self.trace, self.id)

    def end(self, attributes: Mapping[str, str | int | bool], failure: str = "") -> None:
        """Finish the span with these attributes, and pass it on for export. Later calls do nothing.

        `failure` describes the error if the operation failed, and is empty otherwise.
        """
        if not self.ended_ns:
            self.ended_ns = time.time_ns()
            self.attributes |= {
                name: value[:TEXT_LENGTH_MAX] if isinstance(value, str) else value
                for name, value in attributes.items()
            }
            self.failure = failure
            self._recorder.record(self)

    def inject(self, headers: Iterable[Header]) -> list[Header]:
        """Return the headers of an outgoing request with `traceparent` set to this span."""
        value = f"00-{self.trace}-{self.id}-01".encode("ascii")
        return [*(header for header in headers if header[0].lower() != PARENT), (PARENT, value)]


CURRENT: Final[ContextVar[Span | None]] = ContextVar("span", default=None)
"""The current task's span; None if its request is not traced."""


_recorders: Final[list[Recorder]] = []
"""The process's active recorder, if any."""


@contextlib.contextmanager
def tracing(recorder: Recorder) -> Iterator[None]:
    """Enable request tracing into `recorder` for the duration of the context."""
    _recorders.append(recorder)
    try:
        yield
    finally:
        _recorders.remove(recorder)


def is_tracing() -> bool:
    """Whether tracing is enabled in this process."""
    return bool(_recorders)


def begin_request(name: str, headers: Iterable[Header]) -> Span | None:
    """Start the span for an incoming request with these headers, or return None if not sampled.

    A malformed or repeated `traceparent` is ignored (W3C Trace Context, sections 3.2 and 4.3).
    """
    if not _recorders:
        return None
    recorder = _recorders[0]
    found = [value for field, value in headers if field.lower() == PARENT]
    match = _VALUE.fullmatch(found[0]) if len(found) == 1 else None
    if match is None or (match[1] == b"00" and match[5]):
        if not recorder.every or random.randrange(recorder.every):
            return None
        return Span(recorder, name, secrets.token_hex(16), "")
    if not int(match[4], 16) & _IS_SAMPLED:
        return None
    return Span(recorder, name, match[2].decode("ascii"), match[3].decode("ascii"))
