"""Cache keys, variants and entry metadata."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgpack
import pytest

from neuro import native
from neuro.abi.constants import Outcome
from neuro.engine.cache import (
    EntryMalformed,
    EntryMeta,
    object_key,
    site_key,
    variant_key,
)
from neuro.engine.cache.http_messages import TIME_MAX_S
from neuro.engine.cache.key import KEY_BYTES_MAX, all_keys
from tests.engine.cache.decisions import variant_suffix
from tests.support import abi

KEY = b"http://h/x"


class Marker(NamedTuple):
    nonce: int
    names: tuple[bytes, ...]
    variants: tuple[bytes, ...]

    def to_meta(self) -> bytes:
        return EntryMeta(nonce=self.nonce, vary_names=self.names, variants=self.variants).to_bytes()


class Placement(NamedTuple):
    key: bytes
    marker: Marker
    is_marker_changed: bool
    delete: tuple[bytes, ...]


def place(
    value: bytes,
    marker: Marker | None,
    *,
    names: tuple[bytes, ...] = (b"a",),
    nonce: int = 1,
    variants_max: int = 1_024,
) -> Any:
    """Return the `Placement` of a variant, or the reason code for not storing it."""
    given = abi.PlacementInput(
        primary_key=KEY,
        request=[(b"A", value)],
        response=[],
        names=names,
        marker=None if marker is None else abi.Marker(*marker),
        new_nonce=nonce,
        names_max=8,
        variants_max=variants_max,
        key_bytes_max=KEY_BYTES_MAX,
    )
    outcome = abi.place_variant(given)
    if outcome[0] == "rejected":
        return outcome[1]
    placed = outcome[1]
    return Placement(
        placed.key, Marker(*placed.marker), placed.is_marker_changed, placed.obsolete_keys
    )


def test_keys_have_the_forms_that_the_engine_makes() -> None:
    assert site_key(b"h:81", b"/x?q") == b"http://h:81/x?q"
    assert object_key(b"/cache/a?b") == b"cache:/cache/a"
    assert site_key(b"h", b"/x", scheme=b"https") == b"https://h/x"
    assert site_key(b"h", b"/x", has_implicit_vary=True) == b"http://h/x#"
    both = (b"http://h/x", b"https://h/x")
    assert all_keys(b"https://h/x") == (*both, *(key + b"#" for key in both))
    assert all_keys(b"cache:/cache/a") == (b"cache:/cache/a",)


def test_no_value_can_imitate_another_variant_or_a_primary_key() -> None:
    names = (b"a", b"b")
    tricky = [
        (b"1", b"2"), (b"12", b""), (b"", b"12"), (None, b"12"), (b"-", None), (None, None),
        (b"11:b1:2", None), (b"1", b"2-"), (b"1:b", b"1:2"),
    ]  # fmt: skip
    keys = {
        variant_key(primary, nonce, variant_suffix(names, values))
        for primary in (b"http://h/", b"http://h/1:")
        for nonce in (0, 1, 11)
        for values in tricky
    }
    assert len(keys) == 2 * 3 * len(tricky)
    assert all(key is not None and key.startswith(b"vary:") for key in keys)


def test_a_key_that_would_be_too_long_does_not_exist() -> None:
    assert variant_key(b"k" * KEY_BYTES_MAX, 0, b"") is None


@pytest.mark.parametrize(("variants_max", "stay"), [(1, 0), (2, 1), (5, 2)])
def test_variants_beyond_the_cap_push_out_the_oldest_but_the_first_half(
    variants_max: int, stay: int
) -> None:
    marker = None
    keys: list[bytes] = []
    for number in range(10):
        placed = place(b"%d" % number, marker, variants_max=variants_max)
        keys.append(placed.key)
        marker = placed.marker
        assert len(marker.variants) == min(number + 1, variants_max)
        gone = number - variants_max + stay
        assert placed.delete == (() if gone < stay else (keys[gone],))


def test_ten_thousand_values_leave_a_bounded_marker() -> None:
    marker, variants_max = None, 16
    for number in range(10_000):
        marker = place(b"%d" % number, marker, variants_max=variants_max).marker
    assert marker is not None
    assert len(marker.variants) == variants_max
    assert len(marker.to_meta()) < 1024


@pytest.mark.parametrize(("value_bytes", "count"), [(8, 1_024), (1_500, 32)])
def test_marker_keeps_the_variants_that_fit_its_metadata(value_bytes: int, count: int) -> None:
    marker, keys, first = None, set(), b""
    for number in range(count + 50):
        placed = place(b"%0*d" % (value_bytes, number), marker)
        first = first or placed.key
        keys.add(placed.key)
        keys.difference_update(placed.delete)
        assert {first, placed.key} <= keys
        marker = placed.marker
    assert marker is not None
    assert len(EntryMeta.from_bytes(marker.to_meta()).variants) == len(keys) == count


def test_a_known_variant_keeps_the_marker() -> None:
    marker = place(b"1", None).marker
    again = place(b"1", marker, nonce=2)
    assert not again.is_marker_changed
    assert again.marker.nonce == 1


def test_a_new_name_starts_a_new_marker_over_all_names() -> None:
    marker = place(b"1", None).marker
    placed = place(b"1", marker, names=(b"b",), nonce=2)
    assert placed.is_marker_changed
    assert (placed.marker.names, placed.marker.nonce) == ((b"a", b"b"), 2)
    assert len(placed.marker.variants) == 1


def test_a_new_marker_forgets_the_variants_of_a_deleted_one() -> None:
    before, after = place(b"1", None, nonce=1), place(b"1", None, nonce=2)
    assert before.key != after.key


def test_too_many_names_and_too_long_values_are_not_stored() -> None:
    names = tuple(b"n%d" % number for number in range(9))
    assert place(b"1", None, names=names) == "vary-names"
    assert place(b"v" * 4000, None) == "vary-values"


def test_meta_survives_a_round_trip() -> None:
    meta = EntryMeta(
        1,
        2,
        b"max-age",
        True,
        False,
        True,
        True,
        2**63,
        (b"a", b"b"),
        (None, b"x"),
        (b"v",),
        b"h" * 32,
    )
    assert EntryMeta.from_bytes(meta.to_bytes()) == meta


@pytest.mark.parametrize(
    "data",
    [
        b"", b"\xc1", b"\x90", msgpack.packb([0] * 13), msgpack.packb({"a": 1}), EntryMeta().to_bytes()[:-1],
        EntryMeta().to_bytes() + b"\x00", b"\x00" * 70_000,
        msgpack.packb([1, 0, 0, "x", 0, False, False, False, 0, [], [], [], b""]),
        msgpack.packb([1, 0, 0, "x", True, False, False, False, 0, ["a"], [], [], b""]),
        msgpack.packb([1, 0, 0, "x", True, False, False, False, 0, [], [b"v"], [], b""]),
    ],
)  # fmt: skip
def test_corrupt_meta_is_rejected(data: bytes) -> None:
    with pytest.raises(EntryMalformed):
        EntryMeta.from_bytes(data)


def test_meta_has_a_bound() -> None:
    with pytest.raises(EntryMalformed):
        EntryMeta(variants=(b"v" * 70_000,)).to_bytes()


# -- Constants that neuro.engine.cache shares with the native library.


def test_bounds_are_those_of_the_slab() -> None:
    assert native.KEY_BYTES_MAX == KEY_BYTES_MAX
    assert native.TIME_NEVER == TIME_MAX_S + 1


def test_outcomes_are_those_of_the_engine() -> None:
    for outcome in Outcome:
        assert getattr(native, f"OUTCOME_{outcome.name}") == outcome
