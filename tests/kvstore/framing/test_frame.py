"""Tests of each rule of the frame codec."""

from __future__ import annotations

import enum
import json
import tracemalloc
from typing import Any

import msgpack
import pytest

from neuro.errors import FrameError, FrameMalformed, FrameTooLarge
from neuro.framing import (
    DEPTH_MAX,
    FRAME_BYTES_MAX,
    ITEM_COUNT_MAX,
    Encoding,
    FrameDecoder,
    FrameEncoder,
)


def frame(payload: bytes) -> bytes:
    return len(payload).to_bytes(4, "big") + payload


def read(data: bytes) -> list[Any]:
    decoder = FrameDecoder()
    decoder.feed(data)
    return list(decoder)


def test_each_frame_names_the_encoding_it_came_in() -> None:
    assert read(frame(b"\x81\xa1a\x01") + frame(b'{"a":1}')) == [
        ({"a": 1}, "msgpack"),
        ({"a": 1}, "json"),
    ]


def test_iteration_ends_at_a_cut_frame_and_goes_on_after_the_next_feed() -> None:
    data = frame(b"\x81\xa1a\x01")
    decoder = FrameDecoder()
    for byte in data[:-1]:
        decoder.feed(bytes([byte]))
        assert list(decoder) == []
    assert decoder.pending_bytes == len(data) - 1
    decoder.feed(data[-1:])
    assert list(decoder) == [({"a": 1}, "msgpack")]
    assert decoder.pending_bytes == 0


def test_feeding_twice_before_iterating_loses_nothing() -> None:
    data = frame(b"\x81\xa1a\x01") + frame(b"\x80") + frame(b'{"b":[]}')
    decoder = FrameDecoder()
    decoder.feed(data[:3])
    decoder.feed(data[3:10])
    assert next(decoder) == ({"a": 1}, "msgpack")
    decoder.feed(data[10:15])
    decoder.feed(data[15:])
    assert list(decoder) == [({}, "msgpack"), ({"b": []}, "json")]


@pytest.mark.parametrize("buffer_type", [bytearray, memoryview])
def test_other_buffers_are_copied_so_the_caller_may_reuse_them(buffer_type: Any) -> None:
    scratch = bytearray(frame(b"\x81\xa1a\xa3one"))
    decoder = FrameDecoder()
    decoder.feed(buffer_type(scratch) if buffer_type is memoryview else scratch)
    scratch[:] = bytes(len(scratch))
    assert list(decoder) == [({"a": "one"}, "msgpack")]


MALFORMED = [
    (b"", "payload_malformed"),
    (b"\x05", "not_a_map"),
    (b"\x91\x01", "not_a_map"),
    (b"[1]", "payload_malformed"),
    (b' {"a":1}', "payload_malformed"),
    (b"\x80\x80", "payload_malformed"),
    (b"\x81\xa1a", "payload_malformed"),
    (b"\x82\xa1a\x01", "payload_malformed"),
    (b"\x81\xa1a\xa5abc", "payload_malformed"),
    (b"\x81\xa1a\xcd\x01", "payload_malformed"),
    (b"\x81\xa1a\xdb\xff\xff\xff\xffabc", "payload_malformed"),
    (b"\x81\xa1a\xc6\xff\xff\xff\xffabc", "payload_malformed"),
    (b"\x81\xa1a\xdd\xff\xff\xff\xff", "payload_malformed"),
    (b"\xdf\xff\xff\xff\xff\xa1a\x01", "payload_malformed"),
    (b"\x81\x01\x01", "key_not_string"),
    (b"\x81\xc4\x01a\x01", "key_not_string"),
    (b"\x81\xa1a\xc1", "payload_malformed"),
    (b"\x81\xa1a\xd6\xff\x00\x00\x00\x00", "type_unsupported"),
    (b"\x81\xa1a\xc7\x00\x01", "type_unsupported"),
    (b"\x81\xa1a\xa2\xc3\x28", "payload_malformed"),
    (b"\x81\xa1a\xa3\xed\xa0\x80", "payload_malformed"),
    (b"\x81\xa1\xff\x01", "payload_malformed"),
    (b"\x81\xa1a\xcb\x7f\xf8" + bytes(6), "number_not_finite"),
    (b"\x81\xa1a\xca\xff\x80\x00\x00", "number_not_finite"),
    (b'{"a":1', "payload_malformed"),
    (b'{"a":01}', "payload_malformed"),
    (b'{"a":"\x01"}', "payload_malformed"),
    (b'{"a":1}{"b":1}', "payload_malformed"),
    (b'{"a":"\xff"}', "payload_malformed"),
    (b'{"a":"\\ud800"}', "utf8_invalid"),
    (b'{"a":"\\ude00\\ud83d"}', "utf8_invalid"),
    (b'{"a":NaN}', "number_not_finite"),
    (b'{"a":-Infinity}', "number_not_finite"),
    (b'{"a":1e999}', "number_not_finite"),
    (b'{"a":18446744073709551616}', "integer_range"),
    (b'{"a":-9223372036854775809}', "integer_range"),
    (b'{"a":' + b"9" * 5000 + b"}", "payload_malformed"),
]


@pytest.mark.parametrize(("payload", "reason"), MALFORMED)
def test_malformed_payload_has_a_stable_reason(payload: bytes, reason: str) -> None:
    good = frame(b"\x80")
    decoder = FrameDecoder()
    decoder.feed(good + frame(payload) + good)
    assert next(decoder) == ({}, "msgpack")
    with pytest.raises(FrameMalformed) as caught:
        next(decoder)
    assert caught.value.code == "frame_malformed"
    assert caught.value.reason == reason


def test_invalid_frame_is_never_skipped() -> None:
    decoder = FrameDecoder()
    decoder.feed(frame(b"\x05"))
    for _ in range(3):
        decoder.feed(frame(b"\x80"))
        with pytest.raises(FrameMalformed):
            next(decoder)


def test_announced_length_over_the_limit_is_rejected_before_the_payload_comes() -> None:
    decoder = FrameDecoder(frame_bytes_max=100)
    decoder.feed(b"\x00\x00\x00\x65")
    with pytest.raises(FrameTooLarge) as caught:
        next(decoder)
    assert (caught.value.size_bytes, caught.value.bytes_max) == (101, 100)


def nest(depth: int) -> dict[str, Any]:
    return {"a": nest(depth - 1)} if depth > 1 else {}


@pytest.mark.parametrize("encoding", ["msgpack", "json"])
@pytest.mark.parametrize(
    ("make", "limit", "reason"),
    [
        (nest, DEPTH_MAX, "depth exceeded"),
        (lambda count: {"a": [[]] * (count - 1)}, ITEM_COUNT_MAX, "too many items"),
    ],
)
@pytest.mark.slow
def test_both_directions_accept_the_limit_and_reject_more(
    encoding: Encoding, make: Any, limit: int, reason: str
) -> None:
    assert read(FrameEncoder().encode(make(limit), encoding)) == [(make(limit), encoding)]
    excess = make(limit + 1)
    with pytest.raises(FrameMalformed, match=reason):
        FrameEncoder().encode(excess, encoding)
    with pytest.raises(FrameMalformed, match=reason):
        read(frame(json.dumps(excess).encode() if encoding == "json" else msgpack.packb(excess)))


def test_punctuation_in_json_strings_does_not_count_as_items() -> None:
    message = {"a": "\\", "b": '",[{' * ITEM_COUNT_MAX}
    assert read(FrameEncoder().encode(message, "json")) == [(message, "json")]


@pytest.mark.parametrize(
    ("start", "repeated", "count"),
    [
        (b"\x81\xa1a", b"\xdc\xff\xff", 300_000),
        (b"\x81\xa1a", b"\xdc\xff\xff" + b"\xe0" * 65_534, 30),
        (b"\x81\xa1a\xdd\x00\x10\x00\x00", b"\x90", 1 << 20),
        (b'{"a":"\\\\","b":[', b"{},", 1 << 20),
        (b"{", b'"', 1 << 20),
        (b"\x81\xa1a\xdc\xff\xff", b"\xd4\x01\x01", 65_535),
    ],
    ids=[
        "declared-arrays",
        "nested-arrays",
        "empty-arrays",
        "json-objects",
        "quotes",
        "extensions",
    ],
)
def test_invalid_payload_is_rejected_before_its_items_are_allocated(
    start: bytes, repeated: bytes, count: int
) -> None:
    data = frame(start + repeated * count)
    tracemalloc.start()
    try:
        with pytest.raises(FrameMalformed):
            read(data)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 8 * len(data)


def test_deep_nesting_cannot_exhaust_the_stack() -> None:
    for payload in (b"\x81\xa1a" + b"\x91" * 100_000 + b"\x01", b'{"a":' + b"[" * 100_000):
        with pytest.raises(FrameMalformed):
            read(frame(payload))


def test_surrogate_pair_escapes_become_one_character() -> None:
    text = rb'{"a":"\\ud83d \ud83d\ude00 \" \\"}'
    assert read(frame(text)) == [({"a": '\\ud83d \U0001f600 " \\'}, "json")]


class Colour(enum.IntEnum):
    RED = 7


@pytest.mark.parametrize("encoding", ["msgpack", "json"])
def test_subclasses_are_written_as_their_base(encoding: Encoding) -> None:
    written = FrameEncoder().encode({"a": Colour.RED, "b": (1, True)}, encoding)
    assert read(written) == [({"a": 7, "b": [1, True]}, encoding)]


@pytest.mark.parametrize(
    ("message", "encoding", "reason"),
    [
        ([], "msgpack", "not_a_map"),
        ({"a": {1, 2}}, "msgpack", "type_unsupported"),
        ({"a": 1j}, "json", "type_unsupported"),
        ({"a": b"x"}, "json", "type_unsupported"),
        ({"a": memoryview(b"abcd")[::2]}, "msgpack", "type_unsupported"),
        ({1: 2}, "msgpack", "key_not_string"),
        ({1: 2}, "json", "key_not_string"),
        ({"a": 2**64}, "msgpack", "integer_range"),
        ({"a": -(2**63) - 1}, "msgpack", "integer_range"),
        ({"a": -(2**100)}, "msgpack", "integer_range"),
        ({"a": 2**64}, "json", "integer_range"),
        ({"a": float("nan")}, "msgpack", "number_not_finite"),
        ({"a": float("inf")}, "json", "number_not_finite"),
        ({"a": "\ud800"}, "msgpack", "utf8_invalid"),
        ({"\ud800": 1}, "json", "utf8_invalid"),
    ],
)
def test_message_that_cannot_be_encoded_is_rejected(
    message: Any, encoding: Encoding, reason: str
) -> None:
    with pytest.raises(FrameMalformed) as caught:
        FrameEncoder().encode(message, encoding)
    assert caught.value.reason == reason


@pytest.mark.parametrize("encoding", ["msgpack", "json"])
def test_message_that_contains_itself_is_rejected(encoding: Encoding) -> None:
    message: dict[str, Any] = {}
    message["again"] = message
    with pytest.raises(FrameMalformed, match="depth exceeded"):
        FrameEncoder().encode(message, encoding)


@pytest.mark.parametrize("encoding", ["msgpack", "json"])
@pytest.mark.slow
def test_frame_of_exactly_the_limit_passes_and_one_byte_more_does_not(encoding: Encoding) -> None:
    body = "x" * (FRAME_BYTES_MAX - 8)  # Both encodings add 8 bytes.
    assert read(FrameEncoder().encode({"a": body}, encoding)) == [({"a": body}, encoding)]
    with pytest.raises(FrameTooLarge):
        FrameEncoder().encode({"a": body + "x"}, encoding)


def test_message_that_grows_during_its_encoding_is_rejected() -> None:
    growing = bytearray()

    class Text(str):  # noqa: SLOT000
        def encode(self, *_args: Any, **_options: Any) -> bytes:
            growing.extend(bytes(4_096))
            return b""

    with pytest.raises(FrameMalformed, match="has changed"):
        FrameEncoder().encode({"a": Text("é"), "b": growing})


def test_unknown_encoding_is_a_programming_error() -> None:
    with pytest.raises(ValueError, match="unknown encoding: 'xml'") as caught:
        FrameEncoder().encode({}, "xml")  # type: ignore[arg-type]
    assert not isinstance(caught.value, FrameError)


def test_memory_of_a_length_bomb_grows_with_what_came_not_with_what_was_promised() -> None:
    decoder = FrameDecoder(frame_bytes_max=2**31)
    tracemalloc.start()
    try:
        decoder.feed(b"\x7f\xff\xff\xff\x81")
        assert list(decoder) == []
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert decoder.pending_bytes == 5
    assert peak_bytes < 1 << 20
