"""Compares the frame codec's MessagePack with msgpack-python, for generated and damaged messages."""

from __future__ import annotations

import math
import random
from typing import Any

import msgpack
import pytest

from neuro.errors import FrameMalformed
from neuro.framing import HEADER_BYTES, FrameDecoder, FrameEncoder

pytestmark = pytest.mark.differential

BOUNDS = [
    sign * (1 << bits) for bits in (0, 4, 5, 7, 8, 15, 16, 31, 32, 63, 64) for sign in (1, -1)
]
INTEGERS = [n + step for n in BOUNDS for step in (-1, 0, 1) if -(2**63) <= n + step < 2**64]
LENGTHS = (0, 1, 15, 16, 31, 32, 255, 256, 65_535, 65_536)
SCALARS = (None, True, False, 0.0, -1.5, 1e300, "", "key", "é\U0001f600", b"", b"\xc1", *INTEGERS)


def decode(payload: bytes) -> Any:
    decoder = FrameDecoder()
    decoder.feed(len(payload).to_bytes(HEADER_BYTES, "big") + payload)
    return next(decoder)[0]


def assert_same_as_oracle(message: dict[str, Any]) -> None:
    payload = msgpack.packb(message)
    assert FrameEncoder().encode(message)[HEADER_BYTES:] == payload
    # Unlike the values, their encodings tell True from 1 and 1.0.
    assert msgpack.packb(decode(payload)) == payload


def make_value(chance: random.Random, depth: int) -> Any:
    if depth == 0 or chance.random() < 0.5:
        return chance.choice(SCALARS)
    items = [make_value(chance, depth - 1) for _ in range(chance.choice((0, 1, 2, 3, 16)))]
    return items if chance.random() < 0.5 else {f"k{at}": item for at, item in enumerate(items)}


def is_allowed(value: Any) -> bool:
    if isinstance(value, dict):
        return all(isinstance(key, str) and is_allowed(item) for key, item in value.items())
    if isinstance(value, list):
        return all(map(is_allowed, value))
    return (
        math.isfinite(value)
        if isinstance(value, float)
        else isinstance(value, str | bytes | int | None)
    )


def test_every_scalar_has_its_shortest_form() -> None:
    assert_same_as_oracle({"a": list(SCALARS)})


@pytest.mark.parametrize("length", LENGTHS)
def test_every_length_has_its_shortest_form(length: int) -> None:
    binary = [bytes(length), bytearray(length), memoryview(bytes(length))]
    assert_same_as_oracle({"a": ["x" * length, "é" * length, *binary, (1,) * length]})
    assert_same_as_oracle(dict.fromkeys(map(str, range(length))))


def test_longer_forms_are_accepted() -> None:
    for value in ("d300000000000000ff", "d1007f", "cf0000000000000001", "ca3fc00000", "dd00000000"):
        payload = bytes.fromhex(f"df00000001db0000000161{value}")
        assert repr(decode(payload)) == repr(msgpack.unpackb(payload))


def test_generated_messages_and_their_mutations_decode_as_with_the_oracle() -> None:
    chance = random.Random(1)
    for _ in range(1_000):
        message = {"a": make_value(chance, 2)}
        assert_same_as_oracle(message)
        damaged = bytearray(msgpack.packb(message))
        damaged[chance.randrange(1, len(damaged))] = chance.randrange(0x80, 0xE1)
        try:
            expected = msgpack.unpackb(damaged)
        except ValueError, msgpack.UnpackException:
            expected = None
        if expected is not None and is_allowed(expected):
            assert repr(decode(bytes(damaged))) == repr(expected), damaged.hex()
        else:
            with pytest.raises(FrameMalformed):
                decode(bytes(damaged))
