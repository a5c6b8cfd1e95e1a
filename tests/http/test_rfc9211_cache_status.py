"""The Cache-Status header (RFC 9211), checked with the Structured Fields parser."""

from __future__ import annotations

import pytest

from neuro.http.caching.cache_status import FORWARD_REASONS, CacheStatus
from tests.http.structured_values import Item, Token, parse_list


def read(status: CacheStatus) -> dict[str, object]:
    (member,) = parse_list(status.to_bytes()) or ()
    assert isinstance(member, Item)
    assert member.value == Token("NeuroCache")
    return dict(member.parameters)


def test_2_each_member_is_a_token_or_string_that_names_the_cache() -> None:
    assert CacheStatus().to_bytes() == b"NeuroCache"
    assert CacheStatus(is_hit=True).to_bytes(b"two words") == b'"two words"; hit'


def test_2_1_hit_is_a_boolean() -> None:
    assert read(CacheStatus(is_hit=True)) == {"hit": True}


def test_2_1_hit_and_fwd_are_exclusive() -> None:
    assert "fwd" not in read(CacheStatus(is_hit=True, forward=b"stale"))


@pytest.mark.parametrize("reason", sorted(FORWARD_REASONS))
def test_2_2_fwd_is_one_of_the_registered_tokens(reason: bytes) -> None:
    assert read(CacheStatus(forward=reason)) == {"fwd": Token(reason.decode())}


def test_2_3_fwd_status_is_an_integer_and_only_alongside_fwd() -> None:
    assert read(CacheStatus(forward=b"miss", forward_status=304))["fwd-status"] == 304
    assert "fwd-status" not in read(CacheStatus(is_hit=True, forward_status=304))


@pytest.mark.parametrize("ttl_s", [60, 0, -412])
def test_2_4_ttl_is_an_integer_and_negative_when_stale(ttl_s: int) -> None:
    assert read(CacheStatus(is_hit=True, ttl_s=ttl_s))["ttl"] == ttl_s


def test_2_5_and_2_6_stored_and_collapsed_only_mean_something_alongside_fwd() -> None:
    forwarded = read(CacheStatus(forward=b"miss", is_stored=True, is_collapsed=True))
    assert (forwarded["stored"], forwarded["collapsed"]) == (True, True)
    assert read(CacheStatus(is_hit=True, is_stored=True, is_collapsed=True)) == {"hit": True}


def test_2_7_key_is_a_string_whatever_bytes_it_has() -> None:
    status = CacheStatus(is_hit=True, key=b'http://h/"\\\xff')
    assert read(status)["key"] == 'http://h/"\\?'


@pytest.mark.parametrize(
    ("detail", "expected"),
    [(b"soft-purged", Token("soft-purged")), (b"two words", "two words"), (b"4xx", "4xx")],
)
def test_2_8_detail_is_a_token_or_a_string(detail: bytes, expected: object) -> None:
    assert read(CacheStatus(detail=detail))["detail"] == expected
