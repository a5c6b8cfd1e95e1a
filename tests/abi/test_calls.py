"""Calls through the generated interface, with values at and beyond the limits of their types."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.abi import calls
from neuro.abi.constants import ACCESS
from neuro.abi.encoding import call, encode
from neuro.abi.records import Metadata, Selectors
from neuro.native import call_function
from tests.engine.engine_driver import EngineDriver

NUMBERS = st.integers(0, 2**64 - 1)
ANY_VALUE = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.binary(),
    lambda inner: st.lists(inner, max_size=4),
    max_leaves=8,
)


@given(NUMBERS, st.booleans(), st.lists(st.none() | st.binary(max_size=300), max_size=20))
def test_a_record_survives_both_directions(
    nonce: int, is_marker: bool, values: list[bytes | None]
) -> None:
    names = (b"name",) * len(values)
    sent = Metadata(is_marker=is_marker, nonce=nonce, vary_names=names, vary_values=tuple(values))
    encoded = calls.encode_metadata(sent)
    assert encoded is not None
    assert calls.decode_metadata(encoded) == sent


@pytest.mark.parametrize("size", [0, 255, 256, 65_535, 65_536, 1 << 20])
def test_a_text_of_any_size_passes_as_bytes_or_str(size: int) -> None:
    text = "é" * (size // 2) + "x" * (size % 2)
    assert calls.remove_dot_segments(f"/{text}") == calls.remove_dot_segments(f"/{text}".encode())
    assert len(calls.remove_dot_segments(f"/{text}")) == 1 + size


@pytest.mark.parametrize("time_s", [-1, -33, -129, -70_000, -(2**31) - 1])
def test_negative_numbers_keep_their_value(time_s: int) -> None:
    assert calls.parse_date(calls.format_date(time_s), 0) == time_s


@pytest.mark.parametrize(
    "arguments", [(), (200, 200), (None,), (b"200",), (-1,), (65_536,), (2**64,)]
)
def test_arguments_that_do_not_fit_the_signature_are_rejected(arguments: tuple[Any, ...]) -> None:
    with pytest.raises(TypeError):
        call("classify_status", *arguments)


@given(
    st.sampled_from(["build_reply", "collapse_key", "encode_metadata", "find_digest"]), st.data()
)
def test_no_argument_crashes_the_decoder(name: str, data: st.DataObject) -> None:
    arguments = data.draw(st.binary() | st.lists(ANY_VALUE, max_size=5).map(encode))
    try:
        call_function(name, 0, arguments)
    except TypeError:
        pass


def test_a_function_of_an_engine_needs_one_that_is_running() -> None:
    with pytest.raises(TypeError):
        call("count_background")
    with EngineDriver() as driver:
        engine = driver.engine
        assert calls.count_background(engine) == 0
    assert calls.count_background(engine) is None


def test_a_side_effect_happens_once_however_much_memory_the_arguments_leave() -> None:
    # 2,048 keys take exactly the working memory of the first attempt.
    counts = range(2_040, 2_056)
    for count in counts:
        with EngineDriver() as driver:  # A repeated call would return the number of the first.
            assert calls.begin_purge(driver.engine, Selectors([b"key"] * count)) == 0


def test_a_selection_of_a_layout_skips_the_other_fields() -> None:
    whole = ACCESS.select(*ACCESS.fields).pack(*range(11))
    assert ACCESS.select("hash", "status").unpack(whole) == (1, 2, 7)
    assert ACCESS.select("hash", as_bytes=["hash"]).unpack(whole) == (whole[8:24],)
    with pytest.raises(ValueError, match="`hash` is out of order"):
        ACCESS.select("status", "hash")
