"""Length-prefixed framing of the messages between nodes and KV store clients.

A frame is a 4-byte big-endian length and one message: a msgpack map, or a JSON object (first byte
`{`). A response uses the encoding of its request. Values are None, bool, int (-2**63 to 2**64-1),
finite float, str, bytes (msgpack only), list, and map with str keys. Anything else is
rejected in both directions. This module re-exports the codec from `neuro._core.frame`.

    decoder = FrameDecoder(frame_bytes_max=1_000_000)
    decoder.feed(data)
    for message, encoding in decoder:
        transport.write(encoder.encode(handle(message), encoding))
"""

from __future__ import annotations

from typing import Any, Literal

from neuro.native import (
    DEPTH_MAX,
    FRAME_BYTES_MAX,
    HEADER_BYTES,
    ITEM_COUNT_MAX,
    JSON,
    MSGPACK,
    FrameDecoder,
    FrameEncoder,
)

__all__ = [
    "DEPTH_MAX",
    "FRAME_BYTES_MAX",
    "HEADER_BYTES",
    "ITEM_COUNT_MAX",
    "JSON",
    "MSGPACK",
    "Encoding",
    "FrameDecoder",
    "FrameEncoder",
    "Message",
]

Encoding = Literal["msgpack", "json"]
Message = dict[str, Any]
