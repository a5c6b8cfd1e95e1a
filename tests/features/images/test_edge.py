"""Image optimization with peers, background requests and exhausted limits."""

from __future__ import annotations

import base64
import functools
import hashlib
import time
from dataclasses import replace
from email.utils import formatdate
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi import calls, topics
from neuro.config.sites.images import ImagesConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.explain_query import ExplainQuery
from neuro.engine.http.headers import Headers
from neuro.features.images.converter import IMAGE_BYTES_MAX
from neuro.features.images.feature import ImageFeature
from neuro.features.images.image_queries import RECENT_BYTES_MAX, RECENT_COUNT_MAX, RecentResults
from tests.features.images.samples import CACHEABLE, PHOTO, decode
from tests.support.edge import StartEdge, poll_until
from tests.support.peer_cluster import SITE_KEY, run_cluster

if TYPE_CHECKING:
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

IMAGES = ImagesConfig(path=("/*",), widths=(100, 200), wait_ms=60_000, timeout_ms=60_000)
QUEUE_BYTES_MAX = 128 << 20
JPEG, WEBP = b"Content-Type: image/jpeg", b"Accept: image/webp"


def make_site(url: str) -> SiteConfig:
    return SiteConfig(hosts=("*",), origins=(OriginEntry(url),), images=IMAGES)


@pytest.mark.slow
@pytest.mark.usefixtures("patient_peers")
async def test_cluster_converts_each_variant_once(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a.jpg", PHOTO, JPEG, CACHEABLE)
    start = functools.partial(start_edge, rules=make_site(origin.url))
    async with run_cluster(start, origin.url) as cluster:
        for member in cluster.ranked(b"/a.jpg")[::-1] * 3:
            for width in IMAGES.widths:
                reply = await member.edge.get(b"/a.jpg?width=%d" % width, WEBP)
                assert decode(reply.body)[:2] == ("WEBP", width)
    assert origin.counts[b"/a.jpg"] == 2


async def test_refresh_ahead_keeps_the_variant(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a.jpg", PHOTO, JPEG, CACHEABLE)
    async with start_edge(origin.url, rules=make_site(origin.url)) as edge:
        first = await edge.get(b"/a.jpg?width=100", WEBP)
        query = ExplainQuery(
            method=b"GET",
            authority=SITE_KEY.removeprefix(b"http://"),
            target=b"/a.jpg?width=100",
            headers=Headers([(b"Accept", b"image/webp")]),
        )
        stored = edge.service.explainer.explain(query)["stored"]
        assert stored is not None
        refresh = edge.service.freshness.fetcher.revalidate(stored["key"].encode())
        assert refresh is not None
        await refresh
        assert (
            edge.service.features[ImageFeature].queries.stats()["image_results"]["converted"] == 2
        )
        assert (await edge.get(b"/a.jpg?width=100", WEBP)).body == first.body


@pytest.mark.parametrize(("extra", "result"), [(b"", "converted"), (b"x", "rejected")])
@pytest.mark.slow
async def test_image_is_converted_only_if_its_digest_matches(
    start_edge: StartEdge, origin: ScriptedOrigin, extra: bytes, result: str
) -> None:
    original = PHOTO * 100
    digest = base64.b64encode(hashlib.sha256(original + extra).digest())
    origin.gives(b"/a.jpg", original, JPEG, CACHEABLE, b"Content-Digest: sha-256=:%b:" % digest)
    async with start_edge(origin.url, rules=make_site(origin.url)) as edge:
        await edge.request(b"HEAD", b"/a.jpg", WEBP)
        assert edge.service.features[ImageFeature].queries.stats()["image_queue_bytes"] == 0
        assert edge.service.features[ImageFeature].queries.stats()["image_results"][result] == 1


@pytest.mark.slow
async def test_original_is_served_if_python_does_not_reply(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a.jpg", PHOTO, JPEG, CACHEABLE)
    site = replace(make_site(origin.url), images=replace(IMAGES, wait_ms=1))
    async with start_edge(origin.url, rules=site) as edge:
        edge.service.queries.register(topics.IMAGE, lambda _: None)
        reply = await edge.get(b"/a.jpg", WEBP)
        assert (reply.get(b"neurocache-image"), reply.body) == (b"busy", PHOTO)


async def test_original_is_complete_if_the_queue_fills_while_it_arrives(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a.jpg", PHOTO * 100, JPEG, CACHEABLE)
    async with start_edge(origin.url, rules=make_site(origin.url)) as edge:
        taken = QUEUE_BYTES_MAX - 10 * len(PHOTO)
        calls.release_image_bytes(edge.service.engine, -taken % (1 << 64))
        reply = await edge.get(b"/a.jpg", WEBP)
        assert (reply.get(b"neurocache-image"), reply.body) == (b"busy", PHOTO * 100)
        assert edge.service.features[ImageFeature].queries.stats()["image_queue_bytes"] == taken
        assert edge.service.features[ImageFeature].queries.stats()["image_results"]["busy"] == 1


@pytest.mark.slow
async def test_original_is_complete_if_it_turns_out_too_large(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    original = PHOTO + bytes(IMAGE_BYTES_MAX)

    @origin.on(b"/a.jpg")
    async def respond(request: OriginRequest) -> None:
        head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n%b\r\n%b" % (JPEG, CACHEABLE)
        await request.send(b"%b\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (head, len(original), original))

    async with start_edge(origin.url, rules=make_site(origin.url), arena_bytes=512 << 20) as edge:
        reply = await edge.get(b"/a.jpg", WEBP)
        assert (reply.get(b"neurocache-image"), len(reply.body)) == (b"rejected", len(original))
        assert hashlib.sha256(reply.body).digest() == hashlib.sha256(original).digest()
        assert edge.service.features[ImageFeature].queries.stats()["image_queue_bytes"] == 0


@pytest.mark.parametrize(
    "change", [{"widths": (0,)}, {"widths": (70_000,)}, {"path": ()}, {"widths": (), "formats": ()}]
)
def test_invalid_settings_are_rejected(change: dict[str, Any]) -> None:
    assert len(list(replace(IMAGES, **change).find_errors())) == 1


async def test_repeated_fetch_does_not_get_the_image_of_the_first(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """An image that cannot be stored is fetched again with the client's Range."""
    too_many_names = b"Vary: " + b",".join(b"x-%d" % number for number in range(100))

    @origin.on(b"/a.jpg")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"range"):
            await request.respond(b"gone", CACHEABLE, status=b"410 Gone")
        else:
            await request.respond(PHOTO, JPEG, CACHEABLE, too_many_names)

    site = replace(make_site(origin.url), images=replace(IMAGES, timeout_ms=1))
    async with start_edge(origin.url, rules=site) as edge:
        reply = await edge.get(b"/a.jpg", WEBP, b"Range: bytes=0-9")
        assert (reply.status, reply.get(b"neurocache-image"), reply.body) == (410, None, b"gone")


@pytest.mark.slow
async def test_repeated_fetch_does_not_continue_the_digest_of_the_first(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """The first response expires and breaks while it is buffered, and the second is shorter."""
    digest = b"Content-Digest: sha-256=:%b:" % base64.b64encode(hashlib.sha256(b"new").digest())

    @origin.on(b"/a.jpg")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"range"):
            await request.respond(b"new", JPEG, CACHEABLE, digest)
            return
        expires_s = int(time.time() + 1.5)
        expires = b"Expires: " + formatdate(expires_s, usegmt=True).encode()
        head = b"HTTP/1.1 200 OK\r\nContent-Length: 200\r\n%b\r\n%b\r\n\r\n" % (JPEG, expires)
        await request.send(head + bytes(100))
        # The engine's clock may lag by a tick.
        await poll_until(lambda: time.time() > expires_s + 0.1)
        request.cut()

    async with start_edge(origin.url, rules=make_site(origin.url)) as edge:
        reply = await edge.get(b"/a.jpg", WEBP, b"Range: bytes=0-1")
        assert (reply.status, reply.body) == (206, b"ne")


@pytest.mark.parametrize(("count", "size"), [(RECENT_COUNT_MAX, 1), (32, RECENT_BYTES_MAX // 32)])
def test_oldest_result_is_dropped_at_a_limit(count: int, size: int) -> None:
    recent, result = RecentResults(), bytes(size)
    for number in range(count + 1):
        recent.add(b"%d" % number, result)
    assert (recent.get(b"0"), recent.get(b"1")) == (None, result)
