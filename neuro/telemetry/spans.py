"""Distributed tracing of requests, with W3C Trace Context propagation.

A request is traced if its `traceparent` header says so, or else by random sampling. Finished spans
go to a `Recorder`. The engine times misses (zig/src/fetch/tracing.zig); cache hits have no spans
(docs/development/internals/telemetry.md).
"""

from __future__ import annotations

import contextlib
import secrets
import time
from random import Random
from typing import TYPE_CHECKING, Final, Protocol

from neuro.abi import calls

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

TEXT_LENGTH_MAX: Final = 1_024
"""Maximum length of an attribute value. Thousands of spans can be queued, and URLs can be long."""

Header = tuple[bytes, bytes]
Attributes = dict[str, str | int | bool]
_random = Random()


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

    def end(self, attributes: Attributes, failure: str = "", *, at_ns: int = 0) -> None:
        """Finish the span with these attributes, and pass it on for export. Later calls do nothing.

        `failure` describes the error if the operation failed, and is empty otherwise.
        """
        if not self.ended_ns:
            self.ended_ns = at_ns or time.time_ns()
            self.attributes |= {
                name: value[:TEXT_LENGTH_MAX] if isinstance(value, str) else value
                for name, value in attributes.items()
            }
            self.failure = failure
            self._recorder.record(self)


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


def get_recorder() -> Recorder | None:
    """Return the recorder of this process, or None if tracing is disabled."""
    return _recorders[0] if _recorders else None


def begin_request(name: str, headers: Iterable[Header]) -> Span | None:
    """Start the span for an incoming request with these headers, or return None if not sampled.

    A malformed or repeated `traceparent` is ignored (W3C Trace Context, sections 3.2 and 4.3).
    """
    if not _recorders:
        return None
    recorder = _recorders[0]
    parent = calls.find_trace_parent(list(headers))
    if parent is None:
        if not recorder.every or _random.randrange(recorder.every):
            return None
        return Span(recorder, name, secrets.token_hex(16), "")
    trace, span, is_sampled = parent
    return Span(recorder, name, trace.decode(), span.decode()) if is_sampled else None
