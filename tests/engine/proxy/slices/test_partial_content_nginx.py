"""Every order of plain, range and compressed requests, against one and two nginx origins.

nginx compresses on the fly, without a length or ranges and with a weak ETag. Its ETags derive from
the file's mtime, so two servers give the same bytes different ETags.
"""

from __future__ import annotations

import contextlib
import gzip
import itertools
import os
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from tests.support.edge import CALM, Edge, StartEdge
from tests.support.nginx import run_nginx, wait_for

pytestmark = pytest.mark.needs("nginx")

SLICE = 65_536
SIZE = 11 * SLICE + 5
OBJECT = 6 * SLICE
BODY = random.Random(7).randbytes(SIZE)
TEXT = b"".join(b"%d bottles of beer\n" % at for at in range(40_000))

REQUEST_HEADERS: tuple[tuple[bytes, ...], ...] = (
    (),
    (b"Accept-Encoding: gzip",),
    (b"Range: bytes=-700",),
    (b"Range: bytes=0-",),
    (b"Range: bytes=0-", b"Accept-Encoding: gzip"),
    (b"Range: bytes=100000-200000",),
    (b"Range: bytes=5-9", b'If-Range: "old"'),
)


@pytest_asyncio.fixture(params=[1, 2], ids=["one", "two"])
async def edge(
    request: pytest.FixtureRequest, tmp_path: Path, start_edge: StartEdge
) -> AsyncIterator[Edge]:
    """Yield a node in front of servers that have the same files with different mtimes."""
    folders = [tmp_path / str(number) for number in range(request.param)]
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(run_nginx(folder)) for folder in folders]
        for number, server in enumerate(servers):
            for name, body in (("clip.bin", BODY), ("clip.txt", TEXT)):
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
@pytest.mark.parametrize(("name", "body"), [(b"clip.bin", BODY), (b"clip.txt", TEXT)])
async def test_every_request_order_gets_exact_bytes(edge: Edge, name: bytes, body: bytes) -> None:
    for number, order in enumerate(itertools.permutations(REQUEST_HEADERS, 3)):
        target = b"/fresh/%b?%d" % (name, number)
        for request_headers in order:
            reply = await edge.get(target, *request_headers)
            assert reply.is_whole, (order, request_headers)
            got = reply.body
            if reply.get(b"content-encoding") == b"gzip":
                assert b"Accept-Encoding: gzip" in request_headers
                # A range of compressed bytes can only be decoded if it starts at offset 0.
                got = gzip.decompress(got)
            assert got == expected_body(body, request_headers, reply.status), (
                order,
                request_headers,
                reply.lines,
            )
        head = await edge.request(b"HEAD", target)
        assert (head.status, head.get(b"content-length")) == (200, b"%d" % len(body)), order


def expected_body(body: bytes, request_headers: tuple[bytes, ...], status: int) -> bytes:
    """Return the expected body for this status."""
    value = next((line for line in request_headers if line.startswith(b"Range")), b"")
    is_bound = any(line.startswith(b"If-Range") for line in request_headers)
    is_free = (
        b"Accept-Encoding: gzip" in request_headers
    )  # Ranges are not possible without a length.
    assert status == (206 if value and not is_bound else 200) or (status == 200 and is_free)
    if status == 200 or value.endswith(b"=0-"):
        return body
    return body[-700:] if value.endswith(b"=-700") else body[100_000:200_001]
