"""Files behind nginx in every order of questions: plain and compressed, from one server and from two.

nginx compresses on the fly: without a length, without ranges, and under a weak tag. Its tags are made
of a file's date, so that two servers call the same bytes by two names.
"""

from __future__ import annotations

import contextlib
import gzip
import itertools
import os
import random
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from tests.nodes.edge import CALM
from tests.proxy.test_nginx import run_nginx, wait_for

pytestmark = pytest.mark.needs("nginx")

SLICE = 65_536
SIZE = 11 * SLICE + 5
OBJECT = 6 * SLICE
BODY = random.Random(7).randbytes(SIZE)
TEXT = b"".join(b"%d bottles of beer\n" % at for at in range(40_000))

ASKS: tuple[tuple[bytes, ...], ...] = (
    (),
    (b"Accept-Encoding: gzip",),
    (b"Range: bytes=-700",),
    (b"Range: bytes=0-",),
    (b"Range: bytes=0-", b"Accept-Encoding: gzip"),
    (b"Range: bytes=100000-200000",),
    (b"Range: bytes=5-9", b'If-Range: "old"'),
)


@pytest_asyncio.fixture(params=[1, 2], ids=["one", "two"])
async def edge(request: Any, tmp_path: Path, start_edge: Callable[..., Any]) -> AsyncIterator[Any]:
    """A node before as many servers with the same files, each of its own date."""
    folders = [tmp_path / str(number) for number in range(request.param)]
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(run_nginx(folder)) for folder in folders]
        for number, server in enumerate(servers):
            for name, body in (("film.bin", BODY), ("film.txt", TEXT)):
                path = server.folder / "www" / "fresh" / name
                path.write_bytes(body)
                os.utime(path, (1_700_000_000 + number, 1_700_000_000 + number))
            await wait_for(server.port)
        members = [OriginMember(OriginSettings(one.url, timeouts=CALM)) for one in servers]
        async with start_edge(
            servers[0].url,
            origins=OriginsSettings(tuple(members)),
            slice_bytes=SLICE,
            object_bytes_max=OBJECT,
        ) as running:
            yield running


@pytest.mark.slow
@pytest.mark.parametrize(("name", "body"), [(b"film.bin", BODY), (b"film.txt", TEXT)])
async def test_every_order_of_questions_is_answered_to_the_byte(
    edge: Any, name: bytes, body: bytes
) -> None:
    for number, order in enumerate(itertools.permutations(ASKS, 3)):
        target = b"/fresh/%b?%d" % (name, number)
        for asked in order:
            reply = await edge.get(target, *asked)
            assert reply.is_whole, (order, asked)
            got = reply.body
            if reply.get(b"content-encoding") == b"gzip":
                assert b"Accept-Encoding: gzip" in asked
                # A part of compressed bytes: only what begins at their beginning can be read.
                got = gzip.decompress(got)
            assert got == find_right(body, asked, reply.status), (order, asked, reply.lines)
        head = await edge.ask(b"HEAD", target)
        assert (head.status, head.get(b"content-length")) == (200, b"%d" % len(body)), order


def find_right(body: bytes, asked: tuple[bytes, ...], status: int) -> bytes:
    """What an answer with this status has to hold."""
    value = next((line for line in asked if line.startswith(b"Range")), b"")
    is_bound = any(line.startswith(b"If-Range") for line in asked)
    is_free = b"Accept-Encoding: gzip" in asked  # without a length there are no parts
    assert status == (206 if value and not is_bound else 200) or (status == 200 and is_free)
    if status == 200 or value.endswith(b"=0-"):
        return body
    return body[-700:] if value.endswith(b"=-700") else body[100_000:200_001]
