"""Sends the same requests through the engine's fetch and through Python's, and compares them."""

from __future__ import annotations

import re
import time
from typing import TYPE_CHECKING, NamedTuple

from neuro.prefetch.content_decoding import decode_start
from tests.nodes.edge import run_edge
from tests.rules.site_toml import read_site

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.nodes.edge import Edge, Origin, OriginRequest, Reply

ATTEMPTS_MAX = 5
LAG_S = 0.02
"""Maximum lag of a coarse clock."""


class Case(NamedTuple):
    """The origin's response for one URL, and the header lines of each request for it."""

    status: bytes
    response: Sequence[bytes]
    requests: Sequence[Sequence[bytes]]


async def compare_paths(origin: Origin, cases: Sequence[Case], rules: str = "") -> None:
    """Assert that clients and the origin see the same traffic on both paths."""
    async with (
        run_edge(origin.url, rules=read_site(rules)) as fast,
        run_edge(origin.url, rules=read_site(rules), fast_path=False) as slow,
    ):
        for number, case in enumerate(cases):
            for attempt in range(1, ATTEMPTS_MAX + 1):
                began_s, target = int(time.time() - LAG_S), b"/%d/%d" % (number, attempt)
                one, other = [await _record(edge, origin, case, target) for edge in (fast, slow)]
                # If the clock ticked in between, the object may have expired on only one path.
                if one == other or int(time.time()) == began_s or attempt == ATTEMPTS_MAX:
                    differences = [
                        pair for pair in zip(one, other, strict=False) if pair[0] != pair[1]
                    ]
                    assert one == other, (case, differences[:1])
                    break
        assert fast.count("fast_path_fetches") > len(cases)
        assert slow.count("fast_path_fetches") == 0


async def _record(edge: Edge, origin: Origin, case: Case, target: bytes) -> list[object]:
    seen: list[object] = []

    @origin.on(target)
    async def respond(request: OriginRequest) -> None:
        seen.append((request.target, request.lines))
        etag = (request.get(b"if-none-match") or b"").removeprefix(b"W/")
        if etag in (b'"1"', b'"abc"') and case.status == b"200":
            await request.respond(b"", *case.response, status=b"304")
        else:
            await request.respond(b"body %d" % len(seen) * 200, *case.response, status=case.status)

    for lines in case.requests:
        reply = await edge.get(target, *lines)
        body = decode_start(reply.body, reply.get(b"content-encoding"), 1 << 20) or reply.body
        seen.append((reply.status, _stable_headers(reply), body))
    return seen


def _stable_headers(reply: Reply) -> list[tuple[bytes, bytes]]:
    """Return the headers without times, and without a length that depends on the encoder."""
    varying = (b"Date", b"Age", reply.get(b"content-encoding") and b"Content-Length")
    return [
        (name, b"" if name in varying else re.sub(rb"ttl=-?\d+", b"", value))
        for name, value in reply.lines
    ]
