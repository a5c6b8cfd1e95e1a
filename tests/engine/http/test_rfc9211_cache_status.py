"""The Cache-Status header (RFC 9211), checked with the Structured Fields parser."""

from __future__ import annotations

import pytest

from neuro.engine.http.caching import CacheStatus
from tests.engine.http.structured_values import Item, Token, parse_list
from tests.support.edge import Edge
from tests.support.scripted_origin import ScriptedOrigin


def read(status: bytes) -> dict[str, object]:
    (member,) = parse_list(status) or ()
    assert isinstance(member, Item)
    assert member.value == Token("NeuroCache")
    return dict(member.parameters)


def test_2_each_member_is_a_token_that_names_the_cache() -> None:
    assert read(CacheStatus().to_bytes()) == {}


async def test_2_2_a_miss_has_fwd_with_fwd_status_and_stored(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/x", b"body", b"Cache-Control: max-age=600")
    miss = read((await edge.get(b"/x")).cache_status)
    assert miss == {"fwd": Token("uri-miss"), "fwd-status": 200, "stored": True}


@pytest.mark.parametrize("lines", [[], [b"Range: bytes=0-0,2-2"]])
@pytest.mark.parametrize("age_s", [0, 1_000])
async def test_2_1_a_hit_has_no_fwd_and_a_ttl_that_is_negative_when_stale(
    edge: Edge, origin: ScriptedOrigin, age_s: int, lines: list[bytes]
) -> None:
    control = b"Cache-Control: max-age=600, stale-while-revalidate=9000"
    origin.gives(b"/x", b"body", control, b"Age: %d" % age_s)
    await edge.get(b"/x")
    reply = await edge.get(b"/x", *lines)
    detail = {"detail": Token("stale-while-revalidate")} if age_s else {}
    ttl_s = 600 - int(reply.get(b"age") or b"")
    assert read(reply.cache_status) == {"hit": True, "ttl": ttl_s, **detail}


def test_2_8_detail_is_a_token() -> None:
    assert read(CacheStatus(detail=b"purged").to_bytes())["detail"] == Token("purged")
