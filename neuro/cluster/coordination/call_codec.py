"""The encoding of the requests and replies of calls between nodes, and their validation.

A value is MessagePack within the limits of `neuro.framing`. Decoding checks it against its declared
type, and builds that type:

    None, bool, int, float, str, bytes, Any   the same; floats are finite
    Enum, Literal                             the value
    list, tuple                               an array
    NamedTuple                                an array; further items are ignored
    dict with str keys                        a map
    dataclass, TypedDict                      a map; unknown fields are ignored
    X | Y                                     the first alternative that matches
    Annotated[X, Require(...)]                an X that meets the condition

A later version can thus append a field with a default to any class. There are two exceptions. The
NamedTuples of a union that has several are told apart by their lengths, which must be exact.
Version 0.8 requires the exact length of every NamedTuple.
"""

from __future__ import annotations

import dataclasses
import sys
from enum import Enum
from functools import cache, partial
from types import NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Final,
    Literal,
    NamedTuple,
    NotRequired,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgpack

from neuro.errors import FrameError, NeuroCacheError
from neuro.framing import HEADER_BYTES, FrameDecoder

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    _Reader = Callable[[Any], Any]

MESSAGE_BYTES_MAX: Final = 15 << 20
"""Holds full rankings, or all samples of the caching advice, and still fits in a frame."""
_KEY: Final = ""
_MAP_START: Final = msgpack.packb({_KEY: None})[:-1]
"""Makes a frame of a value, because the frame decoder accepts only maps."""


class MessageInvalid(NeuroCacheError):
    """A request or a reply is too large, is malformed, or does not have its declared type."""

    code = "message_invalid"


class Require(NamedTuple):
    """A condition on the values of an `Annotated` type."""

    holds: Callable[[Any], bool]
    description: str
    """What is expected, such as "a probability"."""


def at_most(count: int) -> Require:
    """Return the condition that a list or a string has at most `count` items."""
    return Require(lambda items: len(items) <= count, f"at most {count} items")


NOT_NEGATIVE: Final = Require(lambda number: number >= 0, "a number that is not negative")
Unsigned = Annotated[int, NOT_NEGATIVE]


def encode(value: object) -> bytes:
    """Serialize a request or a reply. Raises `MessageInvalid`."""
    try:
        data: bytes = msgpack.packb(value, default=_list_fields)
    except (TypeError, ValueError, OverflowError) as error:
        raise MessageInvalid(f"cannot encode the message: {error}") from error
    _check_size(data)
    return data


def decode(kind: Any, data: bytes) -> Any:
    """Parse a request or a reply of the type `kind`. Raises `MessageInvalid`."""
    _check_size(data)
    decoder = FrameDecoder()
    decoder.feed((len(_MAP_START) + len(data)).to_bytes(HEADER_BYTES) + _MAP_START)
    decoder.feed(data)
    try:
        frame, _ = next(decoder)
    except FrameError as error:
        raise MessageInvalid(error.message) from error
    return make_reader(kind)(frame[_KEY])


def _list_fields(value: Any) -> dict[str, object]:
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def _check_size(data: bytes) -> None:
    if len(data) > MESSAGE_BYTES_MAX:
        raise MessageInvalid(f"the message is larger than {MESSAGE_BYTES_MAX} bytes")


@cache
def make_reader(kind: Any) -> _Reader:
    """Return the function that converts a parsed value to a type, or raises `MessageInvalid`.

    Raises:
        TypeError: Calls do not support the type.
    """
    if kind is Any:
        return lambda value: value
    if kind is None:
        return partial(_read_exactly, NoneType)
    if kind is float:
        return _read_number
    if kind in (NoneType, bool, int, str, bytes):
        return partial(_read_exactly, kind)
    if get_origin(kind) is not None:
        return _make_generic_reader(get_origin(kind), get_args(kind))
    return _make_class_reader(kind)


def _make_generic_reader(origin: Any, arguments: tuple[Any, ...]) -> _Reader:
    if origin is Annotated:
        conditions = [each for each in arguments[1:] if isinstance(each, Require)]
        return partial(_read_restricted, make_reader(arguments[0]), conditions)
    if origin is NotRequired:
        return make_reader(arguments[0])
    if origin is Literal:
        return partial(_read_choice, [(each, each) for each in arguments])
    if origin in (Union, UnionType):
        return _make_union_reader(arguments)
    if origin is list or (origin is tuple and arguments[-1] is ...):
        return partial(_read_items, origin, make_reader(arguments[0]))
    if origin is tuple:
        return partial(_read_tuple, [make_reader(each) for each in arguments])
    if origin is dict and arguments[0] is str:
        return partial(_read_map, make_reader(arguments[1]))
    raise TypeError(f"calls do not support the type {origin}{list(arguments)}")


def _make_union_reader(kinds: tuple[Any, ...]) -> _Reader:
    readers = {kind: make_reader(kind) for kind in kinds}
    rows = [kind for kind in kinds if hasattr(kind, "_make")]
    if len(rows) > 1:
        for kind in rows:
            readers[kind] = partial(_read_with_length, readers[kind], len(kind._fields))
    return partial(_read_alternative, [*readers.values()])


def _make_class_reader(kind: Any) -> _Reader:
    if issubclass(kind, Enum):
        return partial(_read_choice, [(member.value, member) for member in kind])
    # Without explicit globals, a lambda in an annotation cannot see the names of its module.
    hints = get_type_hints(kind, vars(sys.modules[kind.__module__]), include_extras=True)
    readers = {name: make_reader(hint) for name, hint in hints.items()}
    if is_typeddict(kind):
        required = [name for name, hint in hints.items() if not _is_optional(hint)]
        return partial(_read_fields, dict, readers, required)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        required = [field.name for field in dataclasses.fields(kind) if _lacks_default(field)]
        return partial(_read_fields, kind, readers, required)
    if hasattr(kind, "_make"):
        return partial(_read_row, kind, [*readers.values()], len(kind._field_defaults))
    raise TypeError(f"calls do not support the type {kind}")


def _is_optional(hint: Any) -> bool:
    origin: object = get_origin(hint)
    return origin is NotRequired


def _lacks_default(field: dataclasses.Field[Any]) -> bool:
    return field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING


def _read_exactly(kind: type, value: Any) -> Any:
    if type(value) is not kind:
        raise MessageInvalid(f"expected {kind.__name__}, got {type(value).__name__}")
    return value


def _read_number(value: Any) -> Any:
    return value if type(value) is int else _read_exactly(float, value)


def _read_restricted(read: _Reader, conditions: list[Require], value: Any) -> Any:
    result = read(value)
    for condition in conditions:
        if not condition.holds(result):
            raise MessageInvalid(f"expected {condition.description}")
    return result


def _read_choice(choices: list[tuple[object, object]], value: Any) -> Any:
    for encoded, result in choices:
        if type(value) is type(encoded) and value == encoded:
            return result
    raise MessageInvalid(f"expected one of {[encoded for encoded, _ in choices]}")


def _read_alternative(readers: list[_Reader], value: Any) -> Any:
    reasons = []
    for read in readers:
        try:
            return read(value)
        except MessageInvalid as error:
            reasons.append(error.message)
    raise MessageInvalid(", or ".join(reasons))


def _read_items(make: Callable[[Any], Any], read: _Reader, value: Any) -> Any:
    return make(map(read, _read_exactly(list, value)))


def _read_with_length(read: _Reader, length: int, value: Any) -> Any:
    if len(_read_exactly(list, value)) != length:
        raise MessageInvalid(f"expected {length} fields, got {len(value)}")
    return read(value)


def _read_tuple(readers: list[_Reader], value: Any) -> Any:
    row = _read_with_length(list, len(readers), value)
    return tuple(read(item) for read, item in zip(readers, row, strict=True))


def _read_row(
    make: Callable[..., Any], readers: list[_Reader], optional_count: int, value: Any
) -> Any:
    row = _read_exactly(list, value)
    if len(row) < (required_count := len(readers) - optional_count):
        raise MessageInvalid(f"expected at least {required_count} fields, got {len(row)}")
    return make(*[read(item) for read, item in zip(readers, row, strict=False)])


def _read_map(read: _Reader, value: Any) -> Any:
    return {name: read(item) for name, item in _read_exactly(dict, value).items()}


def _read_fields(
    make: Callable[..., Any], readers: dict[str, _Reader], required: Collection[str], value: Any
) -> Any:
    fields = _read_exactly(dict, value)
    for name in required:
        if name not in fields:
            raise MessageInvalid(f"expected the field `{name}`")
    return make(**{name: read(fields[name]) for name, read in readers.items() if name in fields})
