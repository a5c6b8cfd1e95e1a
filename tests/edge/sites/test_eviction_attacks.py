"""One client's request does not remove the stored response that other clients use."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.support.edge import Edge, StartEdge
    from tests.support.scripted_origin import ScriptedOrigin

FRESH = b"Cache-Control: max-age=600"
TAG = b'ETag: "1"'
EXPIRED = (b"Cache-Control: max-age=0, stale-if-error=600", TAG, b"Content-Type: image/png")


async def survives(edge: Edge, origin: ScriptedOrigin, path: bytes, *request: bytes) -> bool:
    """Whether the response stored for `path` is still a hit after `request`."""
    origin.gives(path, b"stored", FRESH)
    await edge.get(path)
    await edge.request(*request)
    return b"hit" in (await edge.get(path)).cache_status


async def test_destination_is_ignored_unless_webdav_reports_success(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    """Source: RFC 4918 sections 9.8.5 and 9.9.4."""
    for status in (b"200 OK", b"202 X", b"301 X", b"302 X"):
        origin.gives(b"/", b"", status=status)
        for method in (b"COPY", b"MOVE"):
            assert await survives(edge, origin, b"/file", method, b"/", b"Destination: /file")


async def test_safe_methods_do_not_invalidate(edge: Edge, origin: ScriptedOrigin) -> None:
    for method in (b"PROPFIND", b"REPORT", b"SEARCH", b"QUERY"):
        assert await survives(edge, origin, b"/file", method, b"/file"), method


@pytest.mark.parametrize(
    ("status", "path", "is_kept"),
    [
        (301, b"/page", True),
        (307, b"/page", True),
        (308, b"/page", True),
        (302, b"/clip.mp4", True),
        (303, b"/page", False),
    ],
)
async def test_redirect_invalidates_its_location_only_after_a_form(
    edge: Edge, origin: ScriptedOrigin, status: int, path: bytes, is_kept: bool
) -> None:
    origin.gives(b"/go", b"", b"Location: " + path, status=b"%d X" % status)
    assert await survives(edge, origin, path, b"POST", b"/go") is is_kept


async def test_redirect_to_https_does_not_invalidate_the_https_copy(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    https = b"X-Forwarded-Proto: https"
    async with start_edge(origin.url, trusted_proxies=("127.0.0.1",)) as edge:
        origin.gives(b"/file", b"stored", FRESH)
        await edge.get(b"/file", https)
        origin.gives(b"/file", b"", b"Location: https://site.test/file", status=b"301 X")
        await edge.request(b"POST", b"/file")
        assert (await edge.get(b"/file", https)).body == b"stored"


@pytest.mark.parametrize("vary", [(), (b"Vary: Accept-Encoding",)], ids=["plain", "variant"])
async def test_post_that_returns_the_stored_etag_does_not_invalidate(
    edge: Edge, origin: ScriptedOrigin, vary: tuple[bytes, ...]
) -> None:
    origin.gives(b"/file", b"old", FRESH, TAG, *vary)
    await edge.get(b"/file")
    await edge.request(b"POST", b"/file")
    assert b"hit" in (await edge.get(b"/file")).cache_status
    origin.gives(b"/file", b"new", FRESH, b'ETag: "2"', *vary)
    await edge.request(b"POST", b"/file")
    assert (await edge.get(b"/file")).body == b"new"


async def test_response_for_one_client_keeps_the_stale_fallback(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    private = b"Cache-Control: private"
    cases = [
        *((status, (), ()) for status in (400, 406, 414, 429, 431)),
        (200, (b"Cookie: session=1", b"Range: bytes=0-1"), (private,)),
    ]
    for number, (status, sent, lines) in enumerate(cases):
        path = b"/%d" % number
        origin.gives(path, b"stored", *EXPIRED)
        await edge.get(path)
        origin.gives(path, b"", *lines, status=b"%d X" % status)
        await edge.get(path, *sent)
        origin.gives(path, b"", status=b"500 X")
        assert (await edge.get(path)).body == b"stored", status


async def test_request_directives_do_not_remove_a_fresh_response(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with start_edge(origin.url, request_directives=True) as edge:
        origin.gives(b"/", b"stored", FRESH)
        await edge.get(b"/")
        await edge.get(b"/", b"Cache-Control: no-cache, no-store")
        origin.gives(b"/", b"blocked", status=b"403 X")
        await edge.get(b"/", b"Cache-Control: no-cache")
        assert (await edge.get(b"/")).body == b"stored"
        assert origin.counts[b"/"] == 3


async def test_repeated_hits_of_one_client_count_once(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with start_edge(origin.url, trusted_proxies=("127.0.0.1",)) as edge:
        counts = []
        for path, clients in ((b"/one", [1] * 20), (b"/many", range(20))):
            origin.gives(path, b"stored", FRESH)
            for client in clients:
                await edge.get(path, b"X-Forwarded-For: 192.0.2.%d" % client)
            found = edge.slab.acquire(b"http://site.test" + path, touch=False)
            assert found is not None
            counts.append(found.usage()["access_count"])
            found.release()
    # A new minute may begin, and two addresses may have the same tag.
    assert counts[0] <= 4 and counts[1] >= 16
