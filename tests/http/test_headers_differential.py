"""Differential test of the compiled headers against the pure-Python reference, including errors."""

from __future__ import annotations

from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st

from neuro.errors import InvalidHeaderError
from neuro.http import headers as native
from neuro.http.headers import Headers
from tests.http import reference_headers as pure
from tests.http.reference_headers import PureHeaders

NAMES = st.sampled_from([b"A", b"a", b"Cache-Control", b"cache-control", b"X", b"x-y", b"X-Y", b""])
VALUES = st.lists(
    st.sampled_from([b'"', b"\\", b",", b" ", b"\t", b"a", b"b=1", b"\xff", b"\0", b"\r", b"\x7f"]),
    max_size=6,
).map(b"".join)
LINES = st.lists(st.tuples(NAMES, VALUES), max_size=6)
PIECES = st.sampled_from(
    [b"A", b"b", b":", b": ", b" ", b"\t", b"\r\n", b"\r", b"\n", b"\r\n ", b"v", b"\xe9", b"\0", b"("]
)  # fmt: skip


def outcome(function: Any, *arguments: Any) -> Any:
    """Return a call's result, or the details of its exception."""
    try:
        result = function(*arguments)
    except InvalidHeaderError as error:
        return type(error), str(error), vars(error)
    return list(result) if isinstance(result, Headers | PureHeaders) else result


@given(LINES, LINES, NAMES, NAMES, VALUES)
@example([(b"A", b"1"), (b"a", b"2")], [], b"A", b"a", b"")
def test_every_method_matches_the_reference(
    lines: list[tuple[bytes, bytes]],
    more: list[tuple[bytes, bytes]],
    name: bytes,
    other: bytes,
    value: bytes,
) -> None:
    ours, reference = Headers(lines), PureHeaders(lines)
    assert repr(ours) == repr(reference)
    assert len(ours) == len(reference)
    assert (name in ours) == (name in reference)
    chosen = {name.lower(), other.lower()}
    for method, *arguments in (
        *(("to_bytes",), ("names",), ("get", name), ("get_all", name), ("get_single", name)),
        *(("combined", name), ("list_members", name), ("without", name), ("without", name, other)),
        *(
            ("has_any", chosen),
            ("only", frozenset(chosen)),
            ("replace", name, value),
        ),
        *(("append", name, value), ("extend", more), ("without",)),
    ):
        found, expected = getattr(ours, method)(*arguments), getattr(reference, method)(*arguments)
        if isinstance(expected, PureHeaders):
            assert found.names() == expected.names(), method
            assert found == Headers(expected), method
        else:
            assert found == expected, method
    assert (ours == Headers(more)) == (reference == PureHeaders(more))
    assert hash(ours) == hash(Headers(lines))


@given(
    st.one_of(
        LINES.map(lambda lines: PureHeaders(lines).to_bytes()), st.lists(PIECES).map(b"".join)
    )
)
@example(b"")
@example(b"\r\n")
@example(b"A: 1\r\nb:\r\n")
def test_block_parsing_matches_the_reference(block: bytes) -> None:
    assert outcome(Headers.from_bytes, block) == outcome(PureHeaders.from_bytes, block)


@given(LINES)
def test_line_validation_matches_the_reference(lines: list[tuple[bytes, bytes]]) -> None:
    assert outcome(Headers.checked, lines) == outcome(PureHeaders.checked, lines)


@given(st.one_of(VALUES, st.binary(max_size=8)))
def test_value_validation_and_splitting_match_the_reference(value: bytes) -> None:
    assert native.split_list(value) == pure.split_list(value)
    assert native.is_token(value) == pure.is_token(value)
