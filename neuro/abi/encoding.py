"""Sends values to the engine as msgpack. zig/src/encoding.zig describes the format."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, cast

import msgpack

from neuro import native

if TYPE_CHECKING:
    from collections.abc import Callable

_BUFFER_BYTES: Final = 1_024
"""The initial size of the encoder's buffer. Allocating its default of 256 KiB is slower than most
calls of the engine.
"""


class Encoded[T](bytes):
    """A value of type `T` in its encoded form, which the engine decodes later or elsewhere.

    The class exists only for mypy. At run time, such a value is plain `bytes`.
    """


@dataclass(frozen=True, slots=True)
class Topic[Payload, Reply]:
    """A kind of message from the engine. `Reply` is None if a reply has no value."""

    name: str
    read_payload: Callable[[Any], Payload]


def encode[T](value: T) -> Encoded[T]:
    """Encode a value for the engine. Any collection that is not text or a mapping becomes an array.

    Raises:
        TypeError: The value contains another type, or an integer of more than 64 bits.
    """
    return cast("Encoded[T]", _pack(value))


def decode(data: bytes) -> Any:
    """Decode a value from the engine into plain tuples. A function of `readers` gives it a type."""
    return msgpack.unpackb(data, use_list=False)


def call(name: str, *arguments: object) -> Any:
    """Call a function that needs no engine, on any thread. Use the typed wrappers in `calls`.

    Raises:
        TypeError: The function does not accept the arguments.
        MemoryError: It needs more than 256 MiB.
    """
    return decode(native.call_function(name, 0, _pack(arguments)))


def call_engine(engine: native.Engine, name: str, *arguments: object) -> Any:
    """Like `call`, on the thread that configures `engine`. Returns None if that has stopped."""
    return decode(engine.call_function(name, _pack(arguments)))


def _pack(value: object) -> bytes:
    packed: bytes = msgpack.Packer(default=tuple, buf_size=_BUFFER_BYTES).pack(value)
    return packed
