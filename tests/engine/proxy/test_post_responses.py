"""A response to POST serves later GETs only if it represents the target (RFC 9110 section 9.3.3)."""

from __future__ import annotations

import pytest

from tests.support.edge import Edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

FRESH = b"Cache-Control: max-age=60"
TARGET = b"Content-Location: /x"


@pytest.mark.parametrize(
    ("status", "lines", "is_stored"),
    [
        (200, (FRESH, TARGET), True),
        (200, (FRESH, b"Content-Location: x"), True),
        (200, (FRESH,), False),
        (200, (FRESH, b"Content-Location: "), False),
        (200, (FRESH, b"Content-Location: /y"), False),
        (200, (FRESH, b"Content-Location: http://other/x"), False),
        (200, (FRESH, TARGET, TARGET), False),
        (200, (TARGET, b'ETag: "a"'), False),
        (200, (TARGET, b"Cache-Control: no-store"), False),
        (200, (FRESH, TARGET, b"Set-Cookie: a=b"), False),
        (404, (FRESH, TARGET), False),
    ],
)
async def test_response_is_stored_only_if_it_is_fresh_and_names_the_target(
    edge: Edge, origin: ScriptedOrigin, status: int, lines: tuple[bytes, ...], is_stored: bool
) -> None:
    @origin.on(b"/x")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"posted", *lines, status=b"%d Status" % status)

    assert (await edge.request(b"POST", b"/x", body=b"ab")).body == b"posted"
    origin.gives(b"/x", b"fetched")
    assert (await edge.get(b"/x")).body == (b"posted" if is_stored else b"fetched")
