"""Pure Python reference implementation of the frame codec, used only as a test oracle.

It mirrors `_core/frame.pyx`: the same order of checks, and the same errors at the same offsets.
Differential tests compare the two on random inputs.
"""

from __future__ import annotations

import json
import math
import re
import struct
from collections.abc import Mapping
from typing import NoReturn

from neuro.errors import FrameError, FrameMalformed, FrameTooLarge, FrameTruncated

_INTEGER_MIN, _INTEGER_MAX = -(2**63), 2**64 - 1
_MARK = re.compile(rb'"|[{}\[\],]')
_STRING = re.compile(rb'(?>(?:[^"\\]|\\.)*)', re.DOTALL)
_SURROGATE = re.compile(
    rb"(?P<pair>\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2})"
    rb"|(?P<half>\\u[dD][89a-fA-F][0-9a-fA-F]{2})"
    rb"|\\.",
    re.DOTALL,
)
HEADER_BYTES = 4


class Limits:
    """Bounds of both directions; the native codec gives the reasons of the defaults."""

    def __init__(
        self,
        *,
        frame_bytes_max: int = 16 * 1024 * 1024,
        depth_max: int = 32,
        item_count_max: int = 262_144,
        string_bytes_max: int = 16 * 1024 * 1024,
    ) -> None:
        self.frame_bytes_max = frame_bytes_max
        self.depth_max = depth_max
        self.item_count_max = item_count_max
        self.string_bytes_max = string_bytes_max


def malformed(reason: str, offset: int) -> FrameMalformed:
    """The typed fault for a stable reason at a byte."""
    text = f"{reason.replace('_', ' ')} at byte {offset}"
    return FrameMalformed(text, reason=reason, offset=offset)


def too_large(size_bytes: int, bytes_max: int, offset: int) -> FrameTooLarge:
    """The typed fault for a frame over the limit; sizes without the header."""
    return FrameTooLarge(
        f"a frame of {size_bytes} bytes exceeds the limit of {bytes_max}",
        reason="frame_too_large",
        offset=offset,
        size_bytes=size_bytes,
        bytes_max=bytes_max,
    )


class PureFrameDecoder(Limits):
    """Reference for `FrameDecoder` that reads complete frames from the front of one bytearray."""

    error: FrameError | None = None
    _pending = b""
    _base = 0

    @property
    def pending_bytes(self) -> int:
        """Bytes fed that no delivered message accounts for."""
        return len(self._pending)

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Take bytes from the stream."""
        if self.error is not None:
            raise self.error
        self._pending += bytes(data)

    def finish(self) -> None:
        """Say that the stream ended; a cut frame is a fault."""
        if self.error is not None:
            raise self.error
        there = len(self._pending)
        if there == 0:
            return
        length = int.from_bytes(self._pending[:4], "big") if there >= HEADER_BYTES else 0
        self.error = FrameTruncated(
            "the stream ended inside a frame",
            reason="frame_truncated",
            offset=self._base + there,
            missing_bytes=HEADER_BYTES + length - there,
        )
        raise self.error

    def __iter__(self) -> PureFrameDecoder:
        return self

    def __next__(self) -> tuple[dict[str, object], str]:
        """The next whole message and its encoding."""
        if self.error is not None:
            raise self.error
        try:
            return self._take()
        except FrameError as fault:
            self.error = fault
            raise

    def _take(self) -> tuple[dict[str, object], str]:
        if len(self._pending) < HEADER_BYTES:
            raise StopIteration
        length = int.from_bytes(self._pending[:4], "big")
        if length > self.frame_bytes_max:
            raise too_large(length, self.frame_bytes_max, self._base)
        if length == 0:
            raise malformed("frame_empty", self._base)
        if len(self._pending) < HEADER_BYTES + length:
            raise StopIteration
        payload = self._pending[HEADER_BYTES : HEADER_BYTES + length]
        if payload[:1] == b"{":
            message = read_object(self, payload, self._base + HEADER_BYTES)
            encoding = "json"
        else:
            message = _Reader(self, payload, self._base + HEADER_BYTES).read_top()
            encoding = "msgpack"
        self._pending = self._pending[HEADER_BYTES + length :]
        self._base += HEADER_BYTES + length
        return message, encoding


class _Reader:
    """One msgpack payload, read by recursive descent."""

    _WIDTHS = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4}
    _NUMBERS = dict(zip(range(0xCA, 0xD4), "fdBHIQbhiq", strict=True))
    _SINGLES = {0xC0: None, 0xC2: False, 0xC3: True}

    def __init__(self, limits: Limits, payload: bytes, base: int) -> None:
        self.limits = limits
        self.payload = payload
        self.base = base
        self.at = 0
        self.items_left = limits.item_count_max

    def refuse(self, at: int, reason: str) -> NoReturn:
        raise malformed(reason, self.base + at)

    def read_top(self) -> dict[str, object]:
        first = self.payload[0]
        if first >> 4 != 8 and first not in (0xDE, 0xDF):
            self.refuse(0, "not_a_map")
        message = self.read_map(first, 1)
        if self.at != len(self.payload):
            self.refuse(self.at, "trailing_bytes")
        return message

    def read_value(self, depth: int) -> object:
        if self.at >= len(self.payload):
            self.refuse(self.at, "value_truncated")
        tag = self.payload[self.at]
        if tag < 0x80 or tag >= 0xE0:
            self.at += 1
            return tag if tag < 0x80 else tag - 256
        if tag in self._SINGLES:
            self.at += 1
            return self._SINGLES[tag]
        if tag in self._NUMBERS:
            return self.read_number(tag)
        if 0xA0 <= tag < 0xC0 or tag in (0xD9, 0xDA, 0xDB):
            return self.read_text(tag)
        if tag in (0xC4, 0xC5, 0xC6):
            start, length = self.read_string(tag)
            return self.payload[start : start + length]
        if 0x90 <= tag < 0xA0 or tag in (0xDC, 0xDD):
            return self.read_array(tag, depth)
        if 0x80 <= tag < 0x90 or tag in (0xDE, 0xDF):
            return self.read_map(tag, depth)
        raise malformed("type_unsupported", self.base + self.at)

    def read_number(self, tag: int) -> int | float:
        layout = ">" + self._NUMBERS[tag]
        end = self.at + 1 + struct.calcsize(layout)
        if end > len(self.payload):
            self.refuse(self.at, "value_truncated")
        number: int | float = struct.unpack(layout, self.payload[self.at + 1 : end])[0]
        if number in (float("inf"), float("-inf")) or number != number:
            self.refuse(self.at, "number_not_finite")
        self.at = end
        return number

    def read_length(self, width: int) -> int:
        end = self.at + 1 + width
        if end > len(self.payload):
            self.refuse(self.at, "value_truncated")
        length = int.from_bytes(self.payload[self.at + 1 : end], "big")
        self.at = end
        return length

    def read_string(self, tag: int) -> tuple[int, int]:
        tag_at = self.at
        length = tag & 0x1F if tag < 0xC0 else 0
        length += self.read_length(self._WIDTHS.get(tag, 0))
        start = self.at
        if start + length > len(self.payload):
            self.refuse(tag_at, "value_truncated")
        if length > self.limits.string_bytes_max:
            self.refuse(tag_at, "string_too_long")
        self.at += length
        return start, length

    def read_text(self, tag: int) -> str:
        start, length = self.read_string(tag)
        try:
            return self.payload[start : start + length].decode()
        except UnicodeDecodeError as fault:
            self.refuse(start + fault.start, "utf8_invalid")

    def enter(self, tag_at: int, count: int, bytes_each: int, depth: int) -> None:
        if depth > self.limits.depth_max:
            self.refuse(tag_at, "depth_exceeded")
        if count * bytes_each > len(self.payload) - self.at:
            self.refuse(tag_at, "value_truncated")
        if count > self.items_left:
            self.refuse(tag_at, "too_many_items")
        self.items_left -= count

    def read_array(self, tag: int, depth: int) -> list[object]:
        tag_at = self.at
        count = tag & 0x0F if tag < 0xA0 else 0
        count += self.read_length({0xDC: 2, 0xDD: 4}.get(tag, 0))
        self.enter(tag_at, count, 1, depth)
        return [self.read_value(depth + 1) for _ in range(count)]

    def read_map(self, tag: int, depth: int) -> dict[str, object]:
        tag_at = self.at
        count = tag & 0x0F if tag < 0xA0 else 0
        count += self.read_length({0xDE: 2, 0xDF: 4}.get(tag, 0))
        self.enter(tag_at, count, 2, depth)
        items: dict[str, object] = {}
        for _ in range(count):
            key_at = self.at
            if key_at >= len(self.payload):
                self.refuse(key_at, "value_truncated")
            key_tag = self.payload[key_at]
            if not (0xA0 <= key_tag < 0xC0 or key_tag in (0xD9, 0xDA, 0xDB)):
                self.refuse(key_at, "key_not_string")
            key = self.read_text(key_tag)
            value = self.read_value(depth + 1)
            if key in items:
                self.refuse(key_at, "key_duplicate")
            items[key] = value
        return items


class PureFrameEncoder(Limits):
    """Reference for `FrameEncoder`."""

    def encode(self, message: Mapping[str, object], encoding: str = "msgpack") -> bytes:
        """Header and payload."""
        if not isinstance(message, dict):
            raise malformed("not_a_map", HEADER_BYTES)
        if encoding == "json":
            payload = write_object(self, message)
        elif encoding == "msgpack":
            writer = _Writer(self)
            writer.write_value(message, 1)
            payload = bytes(writer.out[HEADER_BYTES:])
        else:
            raise ValueError(f"unknown encoding: {encoding!r}")
        return len(payload).to_bytes(4, "big") + payload


class _Writer:
    """One msgpack payload, every value in its shortest form."""

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self.out = bytearray(HEADER_BYTES)
        self.items_left = limits.item_count_max

    def put(self, data: bytes) -> None:
        size = len(self.out) - HEADER_BYTES + len(data)
        if size > self.limits.frame_bytes_max:
            raise too_large(size, self.limits.frame_bytes_max, 0)
        self.out += data

    def refuse(self, reason: str) -> NoReturn:
        raise malformed(reason, len(self.out))

    def write_value(self, value: object, depth: int) -> None:
        if value is None or value is True or value is False:
            self.put(b"\xc0" if value is None else b"\xc3" if value else b"\xc2")
        elif isinstance(value, str):
            self.write_text(value)
        elif isinstance(value, int):
            self.write_integer(value)
        elif isinstance(value, dict):
            self.enter(len(value), depth)
            self.write_header(0x80, 15, 0xDE, 2, len(value))
            for key, item in value.items():
                if not isinstance(key, str):
                    self.refuse("key_not_string")
                self.write_text(key)
                self.write_value(item, depth + 1)
        elif isinstance(value, bytes | bytearray | memoryview):
            self.write_binary(value)
        elif isinstance(value, list | tuple):
            self.enter(len(value), depth)
            self.write_header(0x90, 15, 0xDC, 2, len(value))
            for item in value:
                self.write_value(item, depth + 1)
        elif isinstance(value, float):
            if value != value or value in (float("inf"), float("-inf")):
                self.refuse("number_not_finite")
            self.put(struct.pack(">Bd", 0xCB, value))
        else:
            self.refuse("type_unsupported")

    def write_header(self, fix: int, fix_max: int, tag: int, width: int, count: int) -> None:
        if count <= fix_max:
            self.put(bytes([fix | count]))
            return
        while width < 4 and count >> (8 * width):
            width, tag = width * 2, tag + 1
        self.put(bytes([tag]) + count.to_bytes(width, "big"))

    def write_text(self, value: str) -> None:
        try:
            data = value.encode()
        except UnicodeEncodeError:
            self.refuse("utf8_invalid")
        if len(data) > self.limits.string_bytes_max:
            self.refuse("string_too_long")
        self.write_header(0xA0, 31, 0xD9, 1, len(data))
        self.put(data)

    def write_binary(self, value: bytes | bytearray | memoryview) -> None:
        try:
            view = memoryview(value)
        except ValueError:
            self.refuse("type_unsupported")
        if not view.c_contiguous:
            self.refuse("type_unsupported")
        if view.nbytes > self.limits.string_bytes_max:
            self.refuse("string_too_long")
        self.write_header(0, -1, 0xC4, 1, view.nbytes)
        self.put(view.tobytes())

    def write_integer(self, value: int) -> None:
        if not -(2**63) <= value < 2**64:
            self.refuse("integer_range")
        if -32 <= value < 128:
            self.put(bytes([value & 0xFF]))
            return
        signed = value < 0
        for index, width in enumerate((1, 2, 4, 8)):
            bits = 8 * width - signed
            if (-1 - value if signed else value) >> bits == 0:
                tag = (0xD0 if signed else 0xCC) + index
                self.put(bytes([tag]) + value.to_bytes(width, "big", signed=signed))
                return

    def enter(self, count: int, depth: int) -> None:
        if depth > self.limits.depth_max:
            self.refuse("depth_exceeded")
        if count > self.items_left:
            self.refuse("too_many_items")
        self.items_left -= count


# -- JSON payloads. This scans with regular expressions while the native codec walks bytes, so that
# the two do not share a bug.


class _MeaningError(Exception):
    """Well-formed JSON that the protocol refuses."""


def _build_object(pairs: list[tuple[str, object]]) -> dict[str, object]:
    if len({key for key, _ in pairs}) < len(pairs):
        raise _MeaningError("key_duplicate")
    return dict(pairs)


def _parse_integer(digits: str) -> int:
    if len(digits) > 20 or not _INTEGER_MIN <= int(digits) <= _INTEGER_MAX:
        raise _MeaningError("integer_range")
    return int(digits)


def _parse_float(digits: str) -> float:
    if math.isinf(float(digits)):
        raise _MeaningError("number_not_finite")
    return float(digits)


def _refuse_constant(_name: str) -> object:
    raise _MeaningError("number_not_finite")


_DECODER = json.JSONDecoder(
    object_pairs_hook=_build_object,
    parse_int=_parse_integer,
    parse_float=_parse_float,
    parse_constant=_refuse_constant,
)


def read_object(limits: Limits, payload: bytes, base: int) -> dict[str, object]:
    """The one JSON object that fills the payload; `base` is its offset in the stream."""
    try:
        text = payload.decode()
    except UnicodeDecodeError as fault:
        raise malformed("utf8_invalid", base + fault.start) from None
    scan(limits, payload, base)
    try:
        message: dict[str, object]
        message, end = _DECODER.raw_decode(text)
    except json.JSONDecodeError as fault:
        raise malformed("json_malformed", base + len(text[: fault.pos].encode())) from None
    except _MeaningError as fault:
        raise malformed(str(fault), base) from None
    if end != len(text):
        raise malformed("trailing_bytes", base + len(text[:end].encode()))
    return message


def scan(limits: Limits, payload: bytes, base: int) -> None:
    """Raises FrameMalformed where a bound of depth, items or string length is passed."""
    at = depth = items = 0
    while (mark := _MARK.search(payload, at)) is not None:
        start, at = mark.start(), mark.end()
        kind = mark.group()
        if kind == b'"':
            body = _STRING.match(payload, at)
            at = body.end() if body is not None else at  # it matches the empty string as well
            # A quote ends the string; all else is a string that the payload's end cut.
            at = at if payload[at : at + 1] == b'"' else len(payload)
            for escape in _SURROGATE.finditer(payload, start + 1, at):
                if escape.lastgroup == "half":
                    raise malformed("utf8_invalid", base + escape.start())
            if at - start - 1 > limits.string_bytes_max:
                raise malformed("string_too_long", base + start)
            at += 1
        elif kind in b"}]":
            depth -= 1
        else:
            items += 1
            depth += kind != b","
            if depth > limits.depth_max and kind != b",":
                raise malformed("depth_exceeded", base + start)
            if items > limits.item_count_max:
                raise malformed("too_many_items", base + start)


def write_object(limits: Limits, message: dict[str, object]) -> bytes:
    """The payload of the message, compact, non-ASCII text as it is."""
    check(message, 1, limits.depth_max)
    payload = json.dumps(message, ensure_ascii=False, separators=(",", ":")).encode()
    if len(payload) > limits.frame_bytes_max:
        raise too_large(len(payload), limits.frame_bytes_max, 0)
    scan(limits, payload, HEADER_BYTES)
    return payload


def check(value: object, depth: int, depth_max: int) -> None:
    """Raises FrameMalformed for what JSON cannot say."""
    reason = None
    if isinstance(value, str):
        reason = "utf8_invalid" if re.search("[\ud800-\udfff]", value) else None
    elif isinstance(value, int):
        reason = None if _INTEGER_MIN <= value <= _INTEGER_MAX else "integer_range"
    elif isinstance(value, float):
        reason = None if math.isfinite(value) else "number_not_finite"
    elif isinstance(value, dict | list | tuple):
        reason = "depth_exceeded" if depth > depth_max else None
    elif value is not None:
        reason = "type_unsupported"
    if reason is not None:
        raise malformed(reason, HEADER_BYTES)
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                raise malformed("key_not_string", HEADER_BYTES)
            check(key, depth, depth_max)
            check(item, depth + 1, depth_max)
    elif isinstance(value, list | tuple):
        for item in value:
            check(item, depth + 1, depth_max)
