"""Chaos test on a small slab: no foreign bytes, no leaked pins and no silent truncation."""

from __future__ import annotations

import asyncio
import hashlib
import os
import random

import pytest

from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.seeds import choose_seed

MIB = 1 << 20
ROUND_COUNT = 60
CLIENT_COUNT = 24
KEY_COUNT = 40


def content(name: bytes, length: int) -> bytes:
    block = hashlib.sha256(name).digest() * 64
    return (block * (length // len(block) + 1))[:length]


def length_of(name: bytes) -> int:
    return random.Random(name).choice((0, 1, 700, 5_000, 70_000, 300_000, 1_500_000))


def program(origin: ScriptedOrigin, rng: random.Random) -> None:
    """Program the origin so that each path behaves differently and sometimes fails midway."""

    async def respond(request: OriginRequest) -> None:
        name = request.target
        body = content(name, length_of(name))
        kind = random.Random(name + b"kind").randrange(6)
        if request.method == b"POST":
            await request.read_body()
            await request.respond(b"posted")
            return
        control = (b"max-age=600", b"max-age=0", b"no-store", b"max-age=1", b"", b"s-maxage=9")[
            kind
        ]
        lines = [b"Cache-Control: " + control, b'ETag: "%d"' % len(body)]
        if kind == 0:
            lines.append(b"Vary: X-Kind")
        if rng.random() < 0.04:
            request.cut()
        elif request.get(b"if-none-match") == b'"%d"' % len(body):
            await request.send(b"\r\n".join([b"HTTP/1.1 304 Not Modified", *lines, b"", b""]))
        elif rng.random() < 0.5 or request.method == b"HEAD":
            if rng.random() < 0.05 and body:
                head = b"\r\n".join([b"HTTP/1.1 200 OK", *lines])
                await request.send(head + b"\r\nContent-Length: %d\r\n\r\n" % len(body))
                await request.send(body[: len(body) // 2])
                request.cut()
            else:
                await request.respond(body, *lines)
        else:
            head = b"\r\n".join([b"HTTP/1.1 200 OK", *lines])
            await request.send(head + b"\r\nTransfer-Encoding: chunked\r\n\r\n")
            for at in range(0, len(body), 100_000):
                part = body[at : at + 100_000]
                await request.send(b"%x\r\n" % len(part) + part + b"\r\n")
                if rng.random() < 0.02:
                    request.cut()
            await request.send(b"0\r\n\r\n")

    for index in range(KEY_COUNT):
        origin.on(b"/k%d" % index)(respond)


async def request_once(edge: Edge, rng: random.Random) -> None:
    index = rng.randrange(KEY_COUNT) if rng.random() < 0.5 else rng.randrange(5)
    name = b"/k%d" % index
    body = content(name, length_of(name))
    action = rng.random()
    if action < 0.10:
        reply = await edge.request(b"POST", name, body=b"x" * rng.randrange(1, 100_000))
        assert reply.status in (200, 502, 503, 504)
    elif action < 0.25:
        await object_once(edge, rng)
    elif action < 0.35:
        client = await edge.connect()
        client.send(b"GET", name)
        await asyncio.sleep(rng.random() * 0.01)
        client.close()
    elif action < 0.5 and len(body) > 10:
        first = rng.randrange(len(body))
        reply = await edge.get(name, b"Range: bytes=%d-" % first)
        assert reply.status in (200, 206, 502)
        if reply.is_whole and reply.status < 300:
            assert reply.body == (body if reply.status == 200 else body[first:])
    else:
        method = b"HEAD" if action < 0.55 else b"GET"
        reply = await edge.request(method, name, b"X-Kind: %d" % rng.randrange(3))
        assert reply.status in (200, 502), reply
        if reply.status == 200 and method == b"GET":
            assert body.startswith(reply.body)
            assert (reply.body == body) or not reply.is_whole


async def object_once(edge: Edge, rng: random.Random) -> None:
    """Run one object API operation. Bodies encode their length, so a mix of two is detected."""
    key = b"/cache/o%d" % rng.randrange(6)
    action = rng.random()
    if action < 0.4:
        length = rng.choice((1, 5_000, 262_145, 900_000))
        status = (await edge.request(b"PUT", key, body=content(b"%d" % length, length))).status
        assert status in (201, 204, 507)
    elif action < 0.5:
        assert (await edge.request(b"DELETE", key)).status in (204, 404)
    else:
        reply = await edge.get(key)
        assert reply.status in (200, 404)
        if reply.status == 200 and reply.is_whole:
            assert reply.body == content(b"%d" % len(reply.body), len(reply.body))


@pytest.mark.slow
async def test_random_clients_and_a_failing_origin(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    seed = int(os.environ.get("NEUROCACHE_TEST_SEED", choose_seed(1)))
    print(f"repeat with NEUROCACHE_TEST_SEED={seed}")
    program(origin, random.Random(seed))
    cut_count = 0

    async def client(number: int) -> None:
        rng = random.Random(seed + number)
        nonlocal cut_count
        for _ in range(ROUND_COUNT):
            try:
                await request_once(edge, rng)
            except asyncio.IncompleteReadError, ConnectionResetError:
                cut_count += 1  # A fill failed before its reader's headers were sent.

    async with start_edge(origin.url, arena_bytes=12 * MIB, object_bytes_max=2 * MIB) as edge:
        await asyncio.gather(*(client(number) for number in range(1, CLIENT_COUNT + 1)))
        assert edge.service.stats()["handler_failures"] == 0
        assert cut_count < CLIENT_COUNT * ROUND_COUNT // 20
        assert edge.slab.stats()["evictions"] > 0
        assert edge.service.stats()["hits_native"] > 0
