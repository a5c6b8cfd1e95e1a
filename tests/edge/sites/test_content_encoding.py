"""Tests that browsers share one compressed variant and never get an encoding they do not accept."""

from __future__ import annotations

import asyncio
import itertools
import random

import pytest

from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

NEW, SAFARI, OLD = b"gzip, deflate, br, zstd", b"gzip, deflate, br", b"gzip, deflate"
LISTS = (
    *(NEW, SAFARI, OLD, b"gzip", b"GZIP,br", b"zstd, gzip", b"br", b"zstd", b"deflate", b""),
    *(b"gzip;q=0, br", b"br;q=0, gzip", b"gzip, identity;q=0", b"gzip, evil", b"identity"),
)
FRESH = b"Cache-Control: max-age=600"
VARY = b"Vary: Accept-Encoding"


def accepts(codings: bytes) -> bytes:
    return b"Accept-Encoding: " + codings


def choose(codings: bytes, known: tuple[bytes, ...]) -> bytes | None:
    named = [member.strip() for member in codings.lower().split(b",")]
    return next((coding for coding in known if coding in named), None)


def compresses(origin: ScriptedOrigin, known: tuple[bytes, ...], *lines: bytes) -> None:
    """Make the origin echo the request's `Accept-Encoding` in the body."""

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        codings = request.get(b"accept-encoding") or b""
        coding = choose(codings, known)
        named = [] if coding is None else [b"Content-Encoding: " + coding]
        await request.respond(codings, VARY, *named, *lines)


@pytest.mark.parametrize("known", [(b"gzip",), ()])
async def test_three_kinds_of_browsers_cost_one_request_and_hit_natively(
    edge: Edge, origin: ScriptedOrigin, known: tuple[bytes, ...]
) -> None:
    compresses(origin, known, FRESH)
    for number, order in enumerate(itertools.permutations((NEW, SAFARI, OLD))):
        target = b"/page?%d" % number
        for codings in order:
            await edge.get(target, accepts(codings))
        assert origin.counts[target] == 1
    assert edge.service.stats()["hits_native"] == 12


async def test_concurrent_browsers_share_one_origin_fetch(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(b"page", FRESH, VARY, b"Content-Encoding: gzip")

    pending = [
        asyncio.create_task(edge.get(b"/page", accepts(each))) for each in (NEW, SAFARI, OLD)
    ]
    await until(lambda: edge.begun_count == len(pending))
    go_on.set()
    assert {reply.body for reply in await asyncio.gather(*pending)} == {b"page"}
    assert origin.counts[b"/page"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("known", [(b"zstd", b"br", b"gzip"), (b"gzip", b"deflate")])
async def test_each_client_gets_an_accepted_encoding_in_any_order(
    edge: Edge, origin: ScriptedOrigin, known: tuple[bytes, ...]
) -> None:
    compresses(origin, known, FRESH)
    for number, first in enumerate(LISTS):
        target = b"/page?%d" % number
        for codings in (first, *LISTS):
            reply = await edge.get(target, accepts(codings))
            coding = reply.get(b"content-encoding")
            if coding is None:
                assert choose(codings, known) is None, (first, codings)
            else:
                assert choose(codings, (coding,)), (first, codings)
            assert (b"evil" in reply.body) == (b"evil" in codings), "an odd list is in the key"
            # An unknown connection option needs the full lookup, which finds the same copy.
            count = origin.counts[target]
            reference = await edge.get(target, accepts(codings), b"Connection: x-other")
            assert (reference.get(b"content-encoding"), origin.counts[target]) == (coding, count)


async def test_variant_is_revalidated_in_its_own_encoding(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    compresses(origin, (b"br", b"gzip"), b"Cache-Control: no-cache", b'ETag: "1"')
    await edge.get(b"/page", accepts(OLD))
    await edge.get(b"/page", accepts(NEW))
    requested = origin.requests[-1]
    assert (requested.get(b"if-none-match"), requested.get(b"accept-encoding")) == (b'"1"', b"gzip")


async def test_an_old_copy_in_a_better_encoding_does_not_hide_its_successor(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    compresses(origin, (b"br",), b"Cache-Control: no-cache", b'ETag: "1"')
    await edge.get(b"/page", accepts(NEW))
    compresses(origin, (b"gzip",), FRESH)
    for _ in range(3):
        await edge.get(b"/page", accepts(NEW))
    assert origin.counts[b"/page"] == 2


async def test_slices_are_requested_in_the_encoding_of_their_variant(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    size = 1 << 16
    body = random.Random(1).randbytes(4 * size)

    @origin.on(b"/file")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"range") is None:
            await request.respond(body, FRESH, VARY, b'ETag: "1"', b"Accept-Ranges: bytes")
            return
        bounds = request.require(b"range").removeprefix(b"bytes=").split(b"-")
        first, last = (int(bound or len(body) - 1) for bound in bounds)
        span = b"Content-Range: bytes %d-%d/%d" % (first, last, len(body))
        lines = (FRESH, VARY, b'ETag: "1"', span)
        await request.respond(body[first : last + 1], *lines, status=b"206 Partial Content")

    async with start_edge(origin.url, slice_bytes=size, object_bytes_max=size) as edge:
        await edge.get(b"/file", accepts(OLD))
        assert (await edge.get(b"/file", accepts(NEW))).body == body
    assert {request.get(b"accept-encoding") for request in origin.requests[1:]} == {b"gzip"}
