"""Writer for the protobuf wire format, which ONNX files use."""

from __future__ import annotations

import struct


class Message:
    """Builder of a serialized protobuf message."""

    def __init__(self) -> None:
        self.data = bytearray()

    def add_number(self, field: int, value: int) -> None:
        """Append an int64 field as a varint. Negative values take 10 bytes."""
        self._add_varint(field << 3)
        self._add_varint(value & ((1 << 64) - 1))

    def add_float(self, field: int, value: float) -> None:
        """Append a float32 field."""
        self._add_varint(field << 3 | 5)
        self.data += struct.pack("<f", value)

    def add_bytes(self, field: int, value: bytes | bytearray) -> None:
        """Append a length-delimited bytes field."""
        self._add_varint(field << 3 | 2)
        self._add_varint(len(value))
        self.data += value

    def add_text(self, field: int, value: str) -> None:
        """Append a UTF-8 string field."""
        self.add_bytes(field, value.encode())

    def add_message(self, field: int, value: Message) -> None:
        """Append an embedded message field."""
        self.add_bytes(field, value.data)

    def _add_varint(self, value: int) -> None:
        while value > 0x7F:
            self.data.append(value & 0x7F | 0x80)
            value >>= 7
        self.data.append(value)
