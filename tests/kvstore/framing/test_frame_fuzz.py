"""Fuzz tests of the frame codec: truncation, corruption and oversized lengths."""

from __future__ import annotations

import random
from typing import Any

import pytest

from neuro.errors import FrameError
from neuro.framing import FrameDecoder, FrameEncoder

MESSAGES: list[tuple[dict[str, Any], Any]] = [
    ({}, "msgpack"),
    ({"type": "put", "key": "k", "value": b"\x00\xff" * 9, "ttl": -1}, "msgpack"),
    ({"type": "append", "term": 2**33, "entries": [{"n": 1.5}, {"n": None}, {}]}, "msgpack"),
    ({"type": "get", "key": 'é\\"\U0001f600', "deep": [[[True]]]}, "json"),
    ({"long" * 9: "x" * 1_100, "many": list(range(-40, 300, 20))}, "msgpack"),
    ({"n": [1, -1, 2.5, 1e300, 2**64 - 1, -(2**63)]}, "json"),
]
STREAM = b"".join(FrameEncoder().encode(message, encoding) for message, encoding in MESSAGES)
EXPECTED = list(MESSAGES)


def decode(*pieces: bytes) -> tuple[list[Any], str]:
    """Return a stream's messages and how it ends. Each message must survive another round trip."""
    decoder, second = FrameDecoder(), FrameDecoder()
    read: list[Any] = []
    try:
        for piece in pieces:
            decoder.feed(piece)
            read.extend(decoder)
        end = "truncated" if decoder.pending_bytes else "end"
    except FrameError as error:
        end = error.reason
    for message, encoding in read:
        second.feed(FrameEncoder().encode(message, encoding))
    assert list(second) == read
    return read, end


def test_byte_by_byte_gives_every_message_at_its_last_byte() -> None:
    decoder = FrameDecoder()
    read = []
    for index in range(len(STREAM)):
        decoder.feed(STREAM[index : index + 1])
        read += list(decoder)
    assert read == EXPECTED
    assert decoder.pending_bytes == 0


def test_split_at_every_offset_changes_nothing() -> None:
    for cut in range(len(STREAM) + 1):
        decoder = FrameDecoder()
        decoder.feed(STREAM[:cut])
        read = list(decoder)
        whole = STREAM[:cut]
        decoder.feed(STREAM[cut:])
        assert read + list(decoder) == EXPECTED, f"cut at {cut} of {len(whole)}"


def test_every_truncation_is_named_as_such() -> None:
    ends = {0}
    for message, encoding in MESSAGES:
        ends.add(max(ends) + len(FrameEncoder().encode(message, encoding)))
    for cut in range(len(STREAM) + 1):
        _, end = decode(STREAM[:cut])
        assert end == ("end" if cut in ends else "truncated")


@pytest.mark.slow
def test_every_single_byte_mutation_gives_valid_messages_or_a_frame_error() -> None:
    for at in range(len(STREAM)):
        for value in (0, 0x7B, 0x80, 0xA1, 0xC1, 0xC6, 0xCB, 0xDB, 0xDF, 0xFF):
            damaged = STREAM[:at] + bytes([value]) + STREAM[at + 1 :]
            assert decode(damaged) == decode(damaged[:at], damaged[at:]), (
                f"byte {at} set to {value:#x}"
            )


def test_random_corruption_gives_valid_messages_or_a_frame_error() -> None:
    for seed in range(600):
        chance = random.Random(seed)
        data = bytearray(STREAM)
        for _ in range(chance.randint(1, 8)):
            at = chance.randrange(len(data))
            action = chance.randrange(4)
            if action == 0:
                data[at] ^= 1 << chance.randrange(8)
            elif action == 1:
                del data[at : at + chance.randint(1, 6)]
            elif action == 2:
                data[at:at] = chance.randbytes(chance.randint(1, 6))
            else:
                data[at:at] = data[at : at + chance.randint(1, 60)]
        cut = chance.randrange(len(data) + 1)
        pieces = bytes(data[:cut]), bytes(data[cut:])
        assert decode(*pieces) == decode(bytes(data)), f"seed {seed}"


@pytest.mark.parametrize("tag", ["c4ff", "c5ffff", "c6ffffffff", "d9ff", "daffff", "dbffffffff",
                                 "dcffff", "ddffffffff", "deffff", "dfffffffff"])  # fmt: skip
def test_length_bombs_are_rejected(tag: str) -> None:
    payload = b"\x81\xa1a" + bytes.fromhex(tag) + b"\xa1a"
    _, end = decode(len(payload).to_bytes(4, "big") + payload)
    assert end == "payload_malformed"


def test_garbage_from_the_first_byte_never_crashes() -> None:
    chance = random.Random(7)
    for _ in range(3000):
        raw = chance.randbytes(chance.randint(1, 60))
        head = len(raw).to_bytes(4, "big") if chance.random() < 0.9 else b""
        shaped = bytes([chance.choice((0x81, 0x83, 0x8F, 0xDE, 0x7B))]) + raw[1:]
        data = head + shaped
        assert decode(data) == decode(data[:5], data[5:]), data.hex()
