"""Type stubs for the frame codec of the client and Raft protocols."""

from collections.abc import Mapping
from typing import Final, Literal, final

Encoding = Literal["msgpack", "json"]

HEADER_BYTES: Final[int]
MSGPACK: Final[Literal["msgpack"]]
JSON: Final[Literal["json"]]
FRAME_BYTES_MAX: Final[int]
DEPTH_MAX: Final[int]
ITEM_COUNT_MAX: Final[int]

@final
class FrameDecoder:
    """Incremental frame decoder: call `feed`, then iterate. The first error is permanent."""

    def __init__(self, *, frame_bytes_max: int = ...) -> None: ...
    @property
    def pending_bytes(self) -> int: ...
    def feed(self, data: bytes | bytearray | memoryview) -> None: ...
    def __iter__(self) -> FrameDecoder: ...
    def __next__(self) -> tuple[dict[str, object], Encoding]: ...

@final
class FrameEncoder:
    """Frame encoder that enforces the same limits as the peer's decoder."""

    def encode(self, message: Mapping[str, object], encoding: Encoding = "msgpack") -> bytes: ...
