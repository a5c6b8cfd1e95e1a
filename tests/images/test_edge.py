"""Image optimization with peers, background requests and exhausted limits."""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Any

import pytest

from neuro.config.sites.images import ImagesConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.http.headers import Headers
from neuro.proxy import image_filter
from neuro.proxy.explain_query_parser import ExplainQuery
from tests.images.samples import CACHEABLE, PHOTO, decode
from tests.nodes.peer_cluster import SITE_KEY, run_cluster

IMAGES = ImagesConfig(path=("/*",), widths=(100, 200), timeout_ms=60_000)
JPEG, WEBP = b"Content-Type: image/jpeg", b"Accept: image/webp"


def make_site(url: str) -> SiteConfig:
    return SiteConfig(hosts=("*",), origins=(OriginEntry(url),), images=IMAGES)


@pytest.mark.usefixtures("patient_peers")
async def test_cluster_converts_each_variant_once(start_edge: Any, origin: Any) -> None:
    origin.gives(b"/a.jpg", PHOTO, JPEG, CACHEABLE)
    start = functools.partial(start_edge, rules=make_site(origin.url))
    async with run_cluster(start, origin.url) as cluster:
        for member in cluster.ranked(b"/a.jpg")[::-1] * 3:
            for width in IMAGES.widths:
                reply = await member.edge.get(b"/a.jpg?width=%d" % width, WEBP)
                assert decode(reply.body)[:2] == ("WEBP", width)
    assert origin.counts[b"/a.jpg"] == 2


async def test_refresh_ahead_keeps_the_variant(start_edge: Any, origin: Any) -> None:
    origin.gives(b"/a.jpg", PHOTO, JPEG, CACHEABLE)
    async with start_edge(origin.url, rules=make_site(origin.url)) as edge:
        first = await edge.get(b"/a.jpg?width=100", WEBP)
        query = ExplainQuery(
            method=b"GET",
            authority=SITE_KEY.removeprefix(b"http://"),
            target=b"/a.jpg?width=100",
            headers=Headers([(b"Accept", b"image/webp")]),
        )
        key = edge.service.explainer.explain(query)["stored"]["key"]
        refresh = edge.service.make_background_fetcher(()).revalidate(key.encode())
        assert refresh is not None
        await refresh
        assert edge.service.stats()["image_results"]["converted"] == 2
        assert (await edge.get(b"/a.jpg?width=100", WEBP)).body == first.body


@pytest.mark.parametrize(("limit", "result"), [("QUEUE", b"busy"), ("IMAGE", b"rejected")])
async def test_original_is_complete_if_a_limit_is_reached_while_it_arrives(
    start_edge: Any, origin: Any, monkeypatch: pytest.MonkeyPatch, limit: str, result: bytes
) -> None:
    monkeypatch.setattr(image_filter, f"{limit}_BYTES_MAX", 10 * len(PHOTO))
    origin.gives(b"/a.jpg", PHOTO * 100, JPEG, CACHEABLE)
    async with start_edge(origin.url, rules=make_site(origin.url)) as edge:
        reply = await edge.get(b"/a.jpg", WEBP)
        assert (reply.get(b"neurocache-image"), reply.body) == (result, PHOTO * 100)
        assert edge.service.stats()["image_queue_bytes"] == 0


@pytest.mark.parametrize(
    "change", [{"widths": (0,)}, {"widths": (70_000,)}, {"path": ()}, {"widths": (), "formats": ()}]
)
def test_invalid_settings_are_rejected(change: dict[str, Any]) -> None:
    assert len(list(replace(IMAGES, **change).find_errors())) == 1
