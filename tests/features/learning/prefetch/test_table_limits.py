"""The limits of the learning tables follow what a full cache holds, and not all that it has seen."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import NamedTuple

import pytest

from neuro.config import cache_sizing
from neuro.engine.cache.key import primary_of
from neuro.features.learning.actions.request_history import RequestHistory
from neuro.native import VARIANTS, Object, Slab
from tests.engine.slab.slab_driver import MIB, store_fetched
from tests.features.learning.prefetch.browsers import PAGE
from tests.support.edge import Edge, StartEdge
from tests.support.parsing import wait_for_parser
from tests.support.prefetch import GENEROUS
from tests.support.scripted_origin import ScriptedOrigin

LARGE_HOST = replace(GENEROUS, table_bytes=128 * MIB)
TABLE_BYTES_MIN = 192 << 10
"""Much less than on a real node, so that a few hundred objects exceed it."""


class Limits(NamedTuple):
    url_bytes: int
    hit_counters: int


@pytest.fixture(autouse=True)
def _lower_minimum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_sizing, "FITTED_TABLE_BYTES_MIN", TABLE_BYTES_MIN)


def fill_cache(slab: Slab) -> None:
    for number in count():
        if slab.eviction()["has_been_full"]:
            return
        store_fetched(slab, b"http://site.test/large/%d" % number, MIB)


def store_small(slab: Slab, object_count: int, flags: int = 0) -> list[bytes]:
    keys = [b"http://site.test/small/%d" % number for number in range(object_count)]
    for key in keys:
        store_fetched(slab, key, 0, flags=flags)
    return keys


def acquire_response(slab: Slab, key: bytes) -> Object:
    """Pin a response for a URL, whose primary key may hold a Vary marker."""
    stored, cursor = slab.scan(0)
    while stored is not None:
        if primary_of(stored.key) == key and not stored.flags & VARIANTS:
            return stored
        stored.release()
        stored, cursor = slab.scan(cursor)
    raise KeyError(key)


def fit_tables(edge: Edge) -> Limits:
    pipeline = edge.prediction
    pipeline._fit_to_cache()
    return Limits(
        pipeline.predictor.navigation.urls.bytes_max,
        pipeline.scheduler.hit_counters.growth_slots_max,
    )


@pytest.mark.parametrize(("flags", "enlarges"), [(VARIANTS, False), (0, True)])
async def test_small_responses_enlarge_the_tables_but_vary_markers_do_not(
    start_edge: StartEdge, origin: ScriptedOrigin, flags: int, enlarges: bool
) -> None:
    async with start_edge(origin.url, prediction=LARGE_HOST, arena_bytes=16 * MIB) as edge:
        fill_cache(edge.slab)
        before = fit_tables(edge)
        store_small(edge.slab, 1_000, flags)
        after = fit_tables(edge)
    assert [new > old for old, new in zip(before, after, strict=True)] == [enlarges, enlarges]


async def test_tables_keep_their_limits_until_the_cache_is_full_and_after_a_purge(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with start_edge(origin.url, prediction=LARGE_HOST, arena_bytes=16 * MIB) as edge:
        empty = fit_tables(edge)
        keys = store_small(edge.slab, 1_000)
        assert fit_tables(edge) == empty
        fill_cache(edge.slab)
        full = fit_tables(edge)
        assert TABLE_BYTES_MIN < full.url_bytes < empty.url_bytes
        for key in keys:
            edge.slab.delete(key)
        assert fit_tables(edge) == full


@pytest.mark.slow
async def test_links_of_evicted_pages_do_not_accumulate(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = b"".join(b"<a href=/%d/%b></a>" % (number, b"x" * 100) for number in range(50))
    async with start_edge(origin.url, prediction=LARGE_HOST, arena_bytes=16 * MIB) as edge:
        pipeline = edge.prediction
        objects, pages = pipeline.predictor.objects, pipeline.predictor.documents
        fill_cache(edge.slab)
        for number in range(16):
            edge.slab.delete(b"http://site.test/large/%d" % number)
        fit_tables(edge)
        for number in range(60):
            path = b"/page/%d" % number
            origin.gives(path, body, *PAGE)
            await edge.get(path)
            stored = acquire_response(edge.slab, b"http://site.test" + path)
            url = objects.read(stored.handle)
            assert url is not None
            pages.parse(url, stored.handle, was_served=True)
            await wait_for_parser(pipeline.parser)
            assert pages.get_links(stored.handle) is not None
            edge.slab.delete(stored.key)
            stored.release()
        assert sum(links.size_bytes for links in pages._links.values()) < TABLE_BYTES_MIN / 2


async def test_request_histories_of_evicted_objects_do_not_accumulate(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with start_edge(origin.url, prediction=LARGE_HOST, arena_bytes=16 * MIB) as edge:
        fill_cache(edge.slab)
        fit_tables(edge)
        histories = edge.prediction.expiring.policy._histories
        sizes = []
        for keys in (range(10_000), range(10_000, 20_000)):
            for key in keys:
                histories[key] = RequestHistory()
            sizes.append(len(histories))
    assert sizes[0] == sizes[1]
