"""Concurrent request bodies of all kinds, some of which the client or the origin abandons."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import random
from pathlib import Path

import pytest

from tests.engine.engine_driver import listen_settings
from tests.engine.proxy_driver import buffering
from tests.support.edge import Edge, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import wait_for

DATA = random.Random(1).randbytes(1_500_000)
SIZES = (1, 65_536, 131_071, 131_072, 131_073, 200_000, 400_000, len(DATA))


async def respond(request: OriginRequest) -> None:
    if request.target.endswith(b"origin"):
        request.cut()
        raise ConnectionError
    if request.get(b"expect"):
        await request.send(b"HTTP/1.1 100 Continue\r\n\r\n")
    with contextlib.suppress(ValueError):  # The connection ended instead of a chunk size.
        await request.respond(hashlib.sha256(await request.read_body()).digest())


async def send_body(edge: Edge, seed: int) -> None:
    dice = random.Random(seed)
    body = framed = DATA[-dice.choice(SIZES) :]
    aborter = dice.choice((b"", b"", b"", b"", b"client", b"client", b"origin"))
    headers = [b"Content-Length: %d" % len(body)]
    if dice.random() < 0.5:
        headers, step = [b"Transfer-Encoding: chunked"], dice.choice((5_000, 300_000))
        chunks = [body[at : at + step] for at in range(0, len(body), step)]
        framed = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in (*chunks, b""))
    if dice.random() < 0.3:
        headers.append(b"Expect: 100-continue")
    with contextlib.closing(await edge.connect()) as client:
        client.send(dice.choice((b"PUT", b"POST", b"GET", b"REPORT")), b"/?" + aborter, headers)
        client.writer.write(
            framed[: dice.randrange(len(framed))] if aborter == b"client" else framed
        )
        await client.writer.drain()
        if aborter == b"origin":
            assert (await client.read()).status == 502, seed
        elif not aborter:
            assert (await client.read()).body == hashlib.sha256(body).digest(), seed


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["auto", "always", "off"])
async def test_every_byte_arrives_and_nothing_leaks(mode: str, tmp_path: Path) -> None:
    origin = ScriptedOrigin()
    origin.on(b"/")(respond)
    await origin.start()
    listen = listen_settings(
        thread_count=2,
        spill_directory=tmp_path,
        # At the limit, `always` would reject the chunked bodies.
        spill_bytes_max=(512 if mode == "always" else 6) << 20,
    )
    async with (
        run_edge(origin.url, listen=listen, rules=buffering(mode)) as edge,
        asyncio.timeout(120),
    ):
        for first in range(0, 200, 20):
            await asyncio.gather(*(send_body(edge, seed) for seed in range(first, first + 20)))
        await wait_for(lambda: edge.count("spill_bytes") == edge.count("requests_in_flight") == 0)
    await origin.stop()
