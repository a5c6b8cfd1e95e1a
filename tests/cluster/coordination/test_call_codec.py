"""The encoding of calls accepts only the declared types, whatever a peer sends."""

from __future__ import annotations

import contextlib
import importlib
import math
import random
from dataclasses import dataclass
from enum import Enum, IntEnum
from types import NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Literal,
    NamedTuple,
    NotRequired,
    TypedDict,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.cluster.coordination.call_codec import (
    MESSAGE_BYTES_MAX,
    MessageInvalid,
    Require,
    Unsigned,
    at_most,
    decode,
    encode,
)
from neuro.cluster.coordination.member_calls import CONCURRENT_CALLS_MAX, Procedure
from neuro.framing import DEPTH_MAX, ITEM_COUNT_MAX
from neuro.kvstore.transport.calls import CALLS_MAX
from tests.support.repository import ROOT

X_MAX = 10
SCALARS = {
    Any: 1,
    None: None,
    NoneType: None,
    bool: True,
    int: 1,
    float: 0.5,
    str: "text",
    bytes: b"http://site.test/",
}


class Color(IntEnum):
    RED = 1


class Point(NamedTuple):
    x: Annotated[float, Require(lambda x: x <= X_MAX, "a small number")]
    color: Color | None


class Line(NamedTuple):
    start: Point
    width: int = 1


class Labels(TypedDict):
    kind: Literal["a", "b"]
    note: NotRequired[Annotated[str, "A description"]]


@dataclass
class Drawing:
    points: Annotated[tuple[Point, ...], at_most(2)]
    labels: dict[str, Labels]
    count: Unsigned = 0


DRAWING = Drawing((Point(0.5, Color.RED), Point(1, None)), {"top": {"kind": "a"}}, 3)


@pytest.fixture(scope="module")
def procedures() -> list[Procedure[Any, Any]]:
    """All procedures that a module of the product declares."""
    found: dict[int, Procedure[Any, Any]] = {}
    for file in (ROOT / "neuro").rglob("*.py"):
        if "Procedure" in (text := file.read_text()) or "declare_confirmation" in text:
            module = importlib.import_module(".".join(file.relative_to(ROOT).with_suffix("").parts))
            found |= {id(each): each for each in vars(module).values() if type(each) is Procedure}
    return list(found.values())


def make_examples(kind: Any) -> list[Any]:
    """Return values of a type that together contain all of its fields and alternatives."""
    origin: object = get_origin(kind)
    arguments = get_args(kind)
    if origin in (Annotated, NotRequired):
        return make_examples(arguments[0])
    if origin is Literal:
        return list(arguments)
    if origin in (Union, UnionType):
        return [value for each in arguments for value in make_examples(each)]
    if origin is list:
        return [[value] for value in make_examples(arguments[0])]
    if origin is tuple:
        return make_rows([each for each in arguments if each is not ...])
    if origin is dict:
        return [{"name": value} for value in make_examples(arguments[1])]
    if kind in SCALARS:
        return [SCALARS[kind]]
    if issubclass(kind, Enum):
        return list(kind)
    hints = get_type_hints(kind)
    return [kind(**dict(zip(hints, row, strict=True))) for row in make_rows([*hints.values()])]


def make_rows(kinds: list[Any]) -> list[tuple[Any, ...]]:
    columns = [make_examples(kind) for kind in kinds]
    count = max(map(len, columns), default=1)
    return [tuple(values[index % len(values)] for values in columns) for index in range(count)]


def test_value_keeps_its_types() -> None:
    decoded = decode(Drawing, encode(DRAWING))
    assert decoded == DRAWING
    assert decoded.points[0].color is Color.RED


def test_unknown_fields_are_ignored_and_defaults_apply() -> None:
    data = encode({"points": [], "labels": {"top": {"kind": "b", "new": 1}}, "new": 1})
    assert decode(Drawing, data) == Drawing((), {"top": {"kind": "b"}})


@pytest.mark.parametrize("kind", [Line, Line | None])
def test_appended_fields_are_ignored_and_defaults_apply(kind: object) -> None:
    assert decode(kind, encode([[1, None, "new"], 2, "new"])) == Line(Point(1, None), 2)
    assert decode(kind, encode([[1, None]])) == Line(Point(1, None), 1)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (None, 0),
        (int, True),
        (int, 1.0),
        (bytes, "text"),
        (float, math.nan),
        (float, math.inf),
        (Unsigned, -1),
        (Color, True),
        (Color, 2),
        (Point, [1]),
        (Point, [X_MAX + 1, 1]),
        (Point | Line, [1, 1, 1]),
        (tuple[int, int], [1, 1, 1]),
        (Point, [1, "red"]),
        (list[str], "ab"),
        (Labels, {}),
        (Labels, {"kind": []}),
        (Drawing, {"points": []}),
        (Drawing, {"points": [[1, 1]] * 3, "labels": {}}),
        (dict[str, int], {b"a": 1}),
        (Any, msgpack.ExtType(1, b"")),
    ],
)
def test_value_of_another_type_is_rejected(kind: object, value: object) -> None:
    with pytest.raises(MessageInvalid):
        decode(kind, encode(value))


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"", id="empty"),
        pytest.param(b"\x01\x01", id="two values"),
        pytest.param(b"\xdd\xff\xff\xff\xff", id="truncated"),
        pytest.param(b"\x91" * (DEPTH_MAX + 1) + b"\x01", id="deep"),
        pytest.param(msgpack.packb([None] * (ITEM_COUNT_MAX + 1)), id="many items"),
    ],
)
def test_malformed_or_excessive_data_is_rejected(data: bytes) -> None:
    with pytest.raises(MessageInvalid):
        decode(Any, data)


def test_large_message_is_neither_sent_nor_accepted() -> None:
    value = bytes(MESSAGE_BYTES_MAX)
    with pytest.raises(MessageInvalid, match="larger than"):
        encode(value)
    with pytest.raises(MessageInvalid, match="larger than"):
        decode(bytes, msgpack.packb(value))


def test_procedures_have_unique_names_and_share_a_connection(
    procedures: list[Procedure[Any, Any]],
) -> None:
    names = [procedure.name for procedure in procedures]
    assert len(set(names)) == len(names) > 10
    assert len(names) * CONCURRENT_CALLS_MAX <= CALLS_MAX


def test_every_procedure_accepts_valid_requests_and_replies(
    procedures: list[Procedure[Any, Any]],
) -> None:
    for procedure in procedures:
        for kind in procedure.request_type, procedure.reply_type:
            for value in make_examples(kind):
                assert decode(kind, encode(value)) == value, procedure.name


def test_damaged_message_is_decoded_or_rejected() -> None:
    rng = random.Random(1)
    for _ in range(1_000):
        data = bytearray(encode(DRAWING))
        for _ in range(rng.randint(1, 3)):
            data[rng.randrange(len(data))] = rng.randrange(256)
        with contextlib.suppress(MessageInvalid):
            decoded = decode(Drawing, bytes(data))
            assert decode(Drawing, encode(decoded)) == decoded


_KEYS = st.sampled_from(["epoch", "sites", "samples", "observations", "node", "a"])
_SCALARS = st.none() | st.booleans() | st.floats() | st.integers(-1, 2**63) | _KEYS
_VALUES = st.recursive(
    _SCALARS | st.binary(max_size=4) | st.just(b"http://site.test/"),
    lambda inner: st.lists(inner, max_size=6) | st.dictionaries(_KEYS, inner),
    max_leaves=16,
)


@pytest.mark.slow
@given(data=st.binary() | _VALUES.map(msgpack.packb))
def test_every_procedure_decodes_or_rejects_any_data(
    procedures: list[Procedure[Any, Any]], data: bytes
) -> None:
    for procedure in procedures:
        for kind in procedure.request_type, procedure.reply_type:
            with contextlib.suppress(MessageInvalid):
                decode(kind, data)
