"""nginx as the origin: a real server's validators, keep-alive, ranges and chunked responses."""

from __future__ import annotations

import pytest

from tests.support.edge import StartEdge
from tests.support.nginx import Nginx, nginx, wait_for

__all__ = ["nginx"]  # A fixture.

pytestmark = pytest.mark.needs("nginx")


async def test_nginx_origin_is_cached_validated_and_kept_alive(
    start_edge: StartEdge, nginx: Nginx
) -> None:
    await wait_for(nginx.port)
    large = bytes(range(256)) * 8_192
    async with start_edge(nginx.url) as edge:
        for _ in range(3):
            assert (await edge.get(b"/fresh/b.bin")).body == large
            assert (await edge.get(b"/stale/b.bin")).body == large
        part = await edge.get(b"/fresh/b.bin", b"Range: bytes=-10")
        assert (part.status, part.body) == (206, large[-10:])
        moved = await edge.get(b"/redirect")
        assert (moved.status, moved.get(b"location")) == (302, b"http://site.test/fresh/a.txt")
        assert (await edge.get(b"/none")).status == 404
        (stats,) = edge.service.upstream_stats().values()
        assert stats["connects"] == 1
        assert stats["errors"] == {}
    served = nginx.served()
    assert served.count("/fresh/b.bin 200") == 1
    assert served.count("/stale/b.bin 200") == 1
    assert served.count("/stale/b.bin 304") == 2


async def test_nginx_gzip_variants_are_kept_apart(start_edge: StartEdge, nginx: Nginx) -> None:
    await wait_for(nginx.port)
    async with start_edge(nginx.url) as edge:
        for _ in range(2):
            plain = await edge.get(b"/fresh/a.txt")
            assert (plain.body, plain.get(b"content-encoding")) == (b"text " * 2_000, None)
            packed = await edge.get(b"/fresh/a.txt", b"Accept-Encoding: gzip, deflate")
            assert packed.get(b"content-encoding") == b"gzip"
            assert packed.body[:2] == b"\x1f\x8b"
    assert len(nginx.served()) == 2
