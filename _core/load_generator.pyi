"""Types of neuro._core.load_generator: a load generator of one native thread, and a server without a thought."""

from collections.abc import Sequence
from typing import Any, Final

HISTOGRAM_BUCKETS: Final[int]
HISTOGRAM_SUB_BITS: Final[int]
FAILURE_NAMES: Final[tuple[str, ...]]

class Load:
    """Connections to some targets; `run` once, `progress` from another thread meanwhile."""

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

class Blank:
    """A server without a thought: every complete request gets the same answer."""

    def __init__(self, listener: int, answer: bytes) -> None: ...
    def serve(self) -> None: ...
    def stop(self) -> None: ...

def bucket_of(ns: int) -> int: ...
