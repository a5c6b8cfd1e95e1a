"""Access patterns: per-client URL sequences that nodes share to train the prefetch model.

This module defines the type, its encoding and the sharing interface.
`neuro.features.learning.sessions.access_patterns` removes client identities and private URLs before
a pattern is created. Like `control_plane_interfaces`, it is shared by the cache and the cluster.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgpack

from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

FORMAT_VERSION: Final = 1
CLIENT_ID_BYTES: Final = 8
STEPS_MAX: Final = 128
"""URLs per pattern: a few pages with their subresources. More would overweight one client."""
BATCH_BYTES_MAX: Final = 64 << 10  # Within the log's limit; see neuro.cluster.metadata.limits.
"""Batch size limit: a few hundred patterns, applied in well under 1 ms."""
TICKS_PER_S: Final = 10
# Maximum MessagePack overhead per URL, pattern, step and batch.
_KEY_COST: Final = 3
_PATTERN_COST: Final = 24
_STEP_COST: Final = 6
_BATCH_COST: Final = 16


class PatternsInvalid(NeuroCacheError):
    """A batch of access patterns is corrupt or has an unsupported format version."""

    code = "patterns_invalid"


@dataclass(frozen=True, slots=True)
class AccessPattern:
    """The shareable URLs that one client requested from one node in one session."""

    client_id: bytes
    """Pseudonymous client ID, stable for at most a day and only on one node."""
    started_s: int
    """Unix time at which the session started."""
    urls: tuple[bytes, ...]
    """Primary cache keys in request order, without consecutive duplicates."""
    times: tuple[int, ...]
    """Time of each request since the session started, in units of 0.1 s."""


class Patterns(Protocol):
    """Non-blocking interface for sharing recent access patterns among all nodes.

    Use from one event loop. Contract tests: tests/cluster/backends/test_control_plane.py.
    """

    def share(self, patterns: Sequence[AccessPattern]) -> None:
        """Publish patterns to all nodes. They may be dropped under load or without a quorum."""
        ...

    def recent(self) -> Iterator[tuple[AccessPattern, ...]]:
        """Return the retained batches, oldest first. Another thread may consume the iterator."""
        ...


def pack_patterns(
    patterns: Sequence[AccessPattern], *, bytes_max: int = BATCH_BYTES_MAX
) -> tuple[bytes, int]:
    """Encode as many leading patterns as fit in `bytes_max`; return the bytes and the count.

    Each URL is stored once, deliberately in plaintext so that operators can audit the log.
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
        for url in pattern.urls:
            numbers.setdefault(url, len(numbers))
        steps = [numbers[url] for url in pattern.urls]
        rows.append([pattern.client_id, pattern.started_s, steps, list(pattern.times)])
    packed: bytes = msgpack.packb([FORMAT_VERSION, list(numbers), rows])
    return packed, len(rows)


def read_patterns(data: bytes | memoryview) -> tuple[AccessPattern, ...]:
    """Decode a batch of access patterns encoded by `pack_patterns`.

    Raises:
        PatternsInvalid: The batch is corrupt or has another format version.
    """
    try:
        version, *parts = msgpack.unpackb(data)
        if version != FORMAT_VERSION:
            raise PatternsInvalid(
                f"unsupported access pattern format: got version {version}, expected "
                f"{FORMAT_VERSION}"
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
