"""Strict parsing and round-trip formatting of sizes, durations and addresses."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.errors import UnitError
from neuro.util import units
from neuro.util.units import Address


@pytest.mark.parametrize(
    ("text", "size_bytes"),
    [
        ("0", 0),
        ("4096", 4096),
        ("12B", 12),
        ("256MiB", 256 << 20),
        ("10MB", 10**7),
        ("1TiB", 1 << 40),
        ("4G", 4 << 30),
        ("512m", 512 << 20),
        ("2Gi", 2 << 30),
        ("64K", 64 << 10),
        ("64KB", 64_000),
    ],
)
def test_sizes_are_read(text: str, size_bytes: int) -> None:
    assert units.parse_size_bytes(text) == size_bytes


@pytest.mark.parametrize(
    "text", ["", "MiB", "256mb", "1.5GiB", "-1", "1 MiB", "1e3", "007", "\u0661"]
)
def test_other_sizes_are_rejected(text: str) -> None:
    with pytest.raises(UnitError) as caught:
        units.parse_size_bytes(text)
    assert caught.value.text == text


@pytest.mark.parametrize(
    ("text", "duration_ms"),
    [("0", 0), ("250ms", 250), ("10s", 10_000), ("1h30m", 5_400_000), ("2d", 172_800_000)],
)
def test_durations_are_read(text: str, duration_ms: int) -> None:
    assert units.parse_duration_ms(text) == duration_ms


@pytest.mark.parametrize("text", ["", "5", "s", "1m1h", "1s1s", "1.5s", "-1s", "1s ", "1S"])
def test_other_durations_are_rejected(text: str) -> None:
    with pytest.raises(UnitError):
        units.parse_duration_ms(text)


@given(st.integers(0, 10**18 - 1))
def test_a_formatted_size_reads_back(size_bytes: int) -> None:
    assert units.parse_size_bytes(units.format_size_bytes(size_bytes)) == size_bytes


@given(st.integers(0, 10**14))
def test_a_formatted_duration_reads_back(duration_ms: int) -> None:
    assert units.parse_duration_ms(units.format_duration_ms(duration_ms)) == duration_ms


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("127.0.0.1:80", Address("127.0.0.1", 80)),
        ("[::1]:0", Address("::1", 0)),
        ("localhost:65535", Address("localhost", 65535)),
    ],
)
def test_addresses_are_read_and_written(text: str, address: Address) -> None:
    assert units.parse_address(text) == address
    assert str(address) == text
    assert address.is_loopback


@pytest.mark.parametrize(
    "text",
    ["", "80", ":80", "::1:80", "[127.0.0.1]:80", "h:65536", "h:-1", "1.2.3:4", "a b:1", "h:"],
)
def test_other_addresses_are_rejected(text: str) -> None:
    with pytest.raises(UnitError):
        units.parse_address(text)


@pytest.mark.parametrize("text", [":80", "80", "http://127.0.0.1:80", "http://127.0.0.1:80/"])
def test_an_address_may_be_shortened_where_that_is_allowed(text: str) -> None:
    assert units.complete_address(text) == Address("127.0.0.1", 80)


@pytest.mark.parametrize("text", ["", ":", "host", "https://h:1", "http://h:1/path", ":99999"])
def test_invalid_address_is_quoted_verbatim_in_the_error(text: str) -> None:
    with pytest.raises(UnitError) as caught:
        units.complete_address(text)
    assert caught.value.text == text


def test_only_loopback_counts_as_loopback() -> None:
    assert not Address("0.0.0.0", 1).is_loopback
    assert not Address("::", 1).is_loopback
    assert not Address("example.org", 1).is_loopback


def test_a_rounded_size_is_short() -> None:
    assert units.format_size_rounded(1_610_612_736) == "1.5 GiB"
    assert units.format_size_rounded(12) == "12 B"


def test_count_has_a_singular_noun_only_for_one() -> None:
    counts = [units.format_count(count, "request") for count in (0, 1, 1_200)]
    assert counts == ["0 requests", "1 request", "1,200 requests"]
    assert [units.format_count(n, "entry", "entries") for n in (1, 2)] == ["1 entry", "2 entries"]
