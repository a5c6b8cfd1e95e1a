"""Sends generated requests through a node, and checks what must hold for any headers."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, NamedTuple

from neuro.edge.parsing.content_decoding import decode_start
from tests.support.edge import run_edge
from tests.support.site_toml import read_site

if TYPE_CHECKING:
    from collections.abc import Sequence

    from tests.support.edge import Edge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

_UNSHAREABLE = re.compile(rb"^(Cache-Control:.*(no-store|private(?!=))|Vary: \*$)", re.MULTILINE)
_TARGETED = re.compile(rb"^(CDN-Cache|Surrogate)-Control:", re.MULTILINE)


class Case(NamedTuple):
    """The origin's response for one URL, and the header lines of each request for it."""

    status: bytes
    response: Sequence[bytes]
    requests: Sequence[Sequence[bytes]]


async def check_cases(origin: ScriptedOrigin, cases: Sequence[Case], rules: str = "") -> None:
    """Assert that each client gets an intact response for its URL, and nothing private."""
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for number, case in enumerate(cases):
            await _check_case(edge, origin, case, b"/%d" % number, has_rules=bool(rules))
        assert edge.count("hits_native") > 0


async def _check_case(
    edge: Edge, origin: ScriptedOrigin, case: Case, target: bytes, *, has_rules: bool
) -> None:
    bodies: list[bytes] = []

    @origin.on(target)
    async def respond(request: OriginRequest) -> None:
        etag = (request.get(b"if-none-match") or b"").removeprefix(b"W/")
        if etag in (b'"1"', b'"abc"') and case.status == b"200":
            await request.respond(b"", *case.response, status=b"304")
        else:
            bodies.append(b"%b %d " % (target, len(bodies)) * 200)
            await request.respond(bodies[-1], *case.response, status=case.status)

    head = b"\n".join(case.response)
    is_private = not has_rules and _UNSHAREABLE.search(head) and not _TARGETED.search(head)
    for lines in case.requests:
        request, earlier = b"\n".join(lines), len(bodies)
        reply = await edge.get(target, *lines)
        assert reply.is_whole, case
        if reply.status in (304, 504):
            assert (b"If-" if reply.status == 304 else b"only-if-cached") in request, case
            continue
        body = decode_start(reply.body, reply.get(b"content-encoding"), 1 << 20) or reply.body
        assert reply.status == int(case.status), case
        assert body in bodies[earlier if is_private else 0 :], case
        assert b"; hit" not in reply.cache_status or not reply.get(b"set-cookie"), case
