"""What clients asked for one after the other: access patterns, from which prediction learns.

Owns the value, its bytes for a log, and the protocol through which nodes share them. Never who the
clients are, and never a private URL: neuro.prefetch.sessionizer sees to that before a pattern
exists. It stands beside neuro.cluster.metadata.directory_api, below both `edge` and `cluster`, for the same
reason.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgpack

from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

FORM_VERSION: Final = 1
CLIENT_ID_BYTES: Final = 8
STEPS_MAX: Final = 128
"""A few pages with all that belongs to them; more would let one client speak for many."""
BATCH_BYTES_MAX: Final = 64 << 10  # no more than the log takes, see neuro.cluster.metadata.limits
"""Some hundred patterns, applied in well under a millisecond."""
TICKS_PER_S: Final = 10
# What msgpack needs at most around a URL, a pattern, and a step.
_KEY_COST, _PATTERN_COST, _STEP_COST, _BATCH_COST = 3, 24, 6, 16


class PatternsInvalid(NeuroCacheError):
    """Bytes that are no access patterns of this version."""

    code = "patterns_invalid"


@dataclass(frozen=True, slots=True)
class AccessPattern:
    """One session of one client at one node, as far as it may be told."""

    client_id: bytes
    """Means something for a day at most and on one node; equal ids are one client."""
    started_s: int
    """Wall seconds."""
    urls: tuple[bytes, ...]
    """Primary keys, in order; no two neighbours are equal."""
    times: tuple[int, ...]
    """For each URL, tenths of seconds since the start."""


class Patterns(Protocol):
    """The newest patterns of all nodes. Calls never wait; all belong to one event loop.

    Kept by the contract in tests/cluster/control_plane/test_control_plane.py.
    """

    def share(self, patterns: Sequence[AccessPattern]) -> None:
        """Tells every node. Some may be lost: while there is no quorum, or when they are many."""
        ...

    def recent(self) -> Iterator[tuple[AccessPattern, ...]]:
        """All that is kept as of now, oldest first; another thread may go through it."""
        ...


def pack_patterns(
    patterns: Sequence[AccessPattern], *, bytes_max: int = BATCH_BYTES_MAX
) -> tuple[bytes, int]:
    """A batch of as many as fit, from the first on, and how many those are.

    In clear on purpose: whoever keeps the log can see what is in it. Each URL stands there once.
    """
    numbers: dict[bytes, int] = {}
    rows: list[Any] = []
    size_bytes = _BATCH_COST
    for pattern in patterns:
        fresh = set(pattern.urls) - numbers.keys()
        size_bytes += _PATTERN_COST + _STEP_COST * len(pattern.urls)
        size_bytes += sum(len(url) + _KEY_COST for url in fresh)
        if size_bytes > bytes_max:
            break
        steps = [numbers.setdefault(url, len(numbers)) for url in pattern.urls]
        rows.append([pattern.client_id, pattern.started_s, steps, list(pattern.times)])
    packed: bytes = msgpack.packb([FORM_VERSION, list(numbers), rows])
    return packed, len(rows)


def read_patterns(data: bytes) -> tuple[AccessPattern, ...]:
    """What `pack_patterns` made.

    Raises:
        PatternsInvalid: another version, or damaged.
    """
    try:
        version, *parts = msgpack.unpackb(data)
        if version != FORM_VERSION:
            raise PatternsInvalid(
                f"unsupported access pattern format: got version {version}, expected {FORM_VERSION}"
            )
        urls, rows = parts
        return tuple(_read(urls, *row) for row in rows)
    except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
        raise PatternsInvalid("the access patterns are corrupt") from error


def _read(
    urls: list[bytes], client_id: bytes, started_s: int, steps: list[int], times: list[int]
) -> AccessPattern:
    found = AccessPattern(
        bytes(client_id), int(started_s), tuple(urls[step] for step in steps), tuple(times)
    )
    are_bytes = all(type(url) is bytes for url in found.urls)
    if not are_bytes or not 0 < len(steps) <= STEPS_MAX or len(times) != len(steps):
        raise ValueError("malformed access pattern")
    return found
