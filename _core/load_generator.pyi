"""Type stubs for the native load generator and its trivial test server."""

from collections.abc import Sequence
from typing import Any, Final

HISTOGRAM_BUCKETS: Final[int]
HISTOGRAM_SUB_BITS: Final[int]
FAILURE_NAMES: Final[tuple[str, ...]]

class LoadGenerator:
    """A single-threaded load generator. Call `run` once; other threads may call `progress`."""

    def __init__(
        self,
        targets: Sequence[tuple[int, int]],
        requests: Sequence[bytes],
        order: Sequence[int],
        *,
        connections: int,
        is_looping: bool = True,
        marker: bytes = b"",
        timeout_ms: int = 10_000,
    ) -> None: ...
    def run(
        self, *, duration_ns: int, rate_per_s: float = 0.0, warm_ns: int = 0
    ) -> dict[str, Any]: ...
    def progress(self) -> tuple[int, int]: ...
    def stop(self) -> None: ...

class FixedResponseServer:
    """A server that sends the same response to every request."""

    def __init__(self, listener: int, response: bytes) -> None: ...
    def serve(self) -> None: ...
    def stop(self) -> None: ...

def bucket_of(ns: int) -> int: ...
