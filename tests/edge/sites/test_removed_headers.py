"""The request headers that the node removes, and method overrides against method rules."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from tests.support import abi
from tests.support.edge import run_edge
from tests.support.repository import ROOT
from tests.support.site_toml import read_site

if TYPE_CHECKING:
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

FRESH = b"Cache-Control: max-age=600"
OVERRIDE = b"X-HTTP-Method-Override: DELETE"
BYPASS = 'bypass = [{ query = ["bypass"] }]'
WEBSOCKET = (b"Connection: Upgrade", b"Upgrade: websocket", b"Sec-WebSocket-Version: 13")
UNCACHED = [
    (b"POST", b"/a", (), b"x"),
    (b"PUT", b"/a", (), b"x"),
    (b"OPTIONS", b"/a", (), b""),
    (b"GET", b"/a?bypass", (), b""),
    (b"GET", b"/a", (), b"x"),
    (b"GET", b"/a", (b'If-Match: "1"',), b""),
    (b"GET", b"/a", WEBSOCKET, b""),
]
DELETIONS = [
    (b"/a", (OVERRIDE,)),
    (b"/a", (b"x-http-method: delete",)),
    (b"/a", (b"X-Method-Override: POST, DELETE",)),
    (b"/a", (b'X-HTTP-Method-Override: "DELETE"',)),
    (b"/a", (b"X-HTTP-Method-Override: POST", OVERRIDE)),
    (b"/a?_method=DELETE", ()),
    (b"/a?b&%5fmethod=%64elete", ()),
    (b"/a?+.method=DELETE", ()),
]


def list_documented(heading: str) -> set[bytes]:
    """Return the names in the table of one section of the reference page."""
    page = (ROOT / "docs/reference/request-headers.md").read_text()
    section = page.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    cells = re.findall(r"^\|[^|]*\|(.*)\|$", section, re.MULTILINE)
    return {name.lower().encode() for name in re.findall(r"`(.*?)`", " ".join(cells))}


def make_lines(heading: str) -> list[bytes]:
    return [name.replace(b"*", b"x") + b": sent" for name in sorted(list_documented(heading))]


def test_reference_page_lists_the_removed_headers() -> None:
    headings = ("Kept if the cache is not used", "Always removed", "Only from a trusted proxy")
    for heading, names in zip(headings, abi.removed_headers(), strict=True):
        assert list_documented(heading) == set(names), heading


@pytest.mark.parametrize(("method", "target", "lines", "body"), UNCACHED)
async def test_uncached_request_loses_only_headers_that_spoof(
    origin: ScriptedOrigin, method: bytes, target: bytes, lines: tuple[bytes, ...], body: bytes
) -> None:
    origin.gives(b"/a", b"", FRESH, b"Connection: close")
    kept = make_lines("Kept if the cache is not used")
    removed = [*make_lines("Always removed"), *make_lines("Only from a trusted proxy")]
    removed += [b"X_HTTP_Method_Override: sent", b"X.HTTP.Method: sent"]
    async with run_edge(origin.url, rules=read_site(BYPASS)) as edge:
        for start in range(0, len(removed), 50):
            sent = (*lines, *kept, *removed[start : start + 50])
            assert (await edge.request(method, target, *sent, body=body)).status == 200
            received = origin.requests[-1].lines
            assert [b": ".join(line) for line in received if line[1] == b"sent"] == kept
        assert b"uri-miss" in (await edge.get(b"/a")).cache_status


async def test_override_cannot_affect_a_cached_response(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"", FRESH, b"Content-Location: /a")
    rules = """
    key.ignored_headers = ["X-*"]
    request_headers = [{ unless.methods = ["DELETE"], set.X-Rule = "1" }]
    ttl = [{ methods = ["GET"], ttl = "1d", mode = "override" }]
    """
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        await edge.request(b"POST", b"/a", OVERRIDE)
        for line in (OVERRIDE, *make_lines("Kept if the cache is not used")):
            reply = await edge.get(b"/a", line)
            assert b"fwd=bypass" in reply.cache_status
            assert tuple(line.split(b": ")) in origin.requests[-1].lines
        assert b"uri-miss" in (await edge.get(b"/a")).cache_status
        assert origin.requests[-1].get(b"x-rule") == b"1"
        assert re.search(rb"hit; ttl=8\d{4}", (await edge.get(b"/a")).cache_status)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rules", "status"),
    [
        ('access.allow_methods = ["GET", "POST"]', 405),
        ('access = [{ methods = ["DELETE"], deny = ["127.0.0.1"] }]', 403),
        ('access = [{ methods = ["DELETE"], allow = ["192.0.2.1"] }]', 403),
        ('respond = [{ methods = ["DELETE"], status = 403 }]', 403),
        ('respond = [{ unless.methods = ["POST"], status = 403 }]', 403),
        ('client = [{ methods = ["POST"], action = "allow" }, { path = ["/a"] }]', 403),
        ('rate_limit = [{ methods = ["DELETE"], rate = "1/h", burst = 1 }]', 429),
        ('body_limit = [{ methods = ["POST"], bytes_max = 9 }, { bytes_max = 1 }]', 413),
    ],
)
async def test_rule_against_a_method_applies_to_its_overrides(
    origin: ScriptedOrigin, rules: str, status: int
) -> None:
    origin.gives(b"/a", b"", b"Connection: close")
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        await edge.request(b"DELETE", b"/a")
        for target, lines in DELETIONS:
            reply = await edge.request(b"POST", target, *lines, body=b"xy")
            assert reply.status == status, (target, lines)
        for lines in ((), (b"X-HTTP-Method: post",), (b"X-HTTP-Method:",)):
            reply = await edge.request(b"POST", b"/a?payment_method=delete", *lines, body=b"x")
            assert reply.status == 200


@pytest.mark.parametrize(
    ("rules", "status"),
    [
        ('access.allow_methods = ["POST", "DELETE"]', 200),
        ('access.allow_methods = ["DELETE"]', 405),
        ('client = [{ methods = ["POST"] }]', 403),
        ('body_limit = [{ methods = ["DELETE"], bytes_max = 9 }, { bytes_max = 1 }]', 413),
        ('body_limit = [{ unless.methods = ["POST"], bytes_max = 9 }, { bytes_max = 1 }]', 413),
    ],
)
async def test_override_does_not_hide_the_real_method(
    origin: ScriptedOrigin, rules: str, status: int
) -> None:
    origin.gives(b"/a", b"")
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        assert (await edge.request(b"POST", b"/a", OVERRIDE, body=b"xy")).status == status


@pytest.mark.parametrize("name", [b"If-Match", b"If-Unmodified-Since"])
@pytest.mark.parametrize("is_removed_by_rule", [False, True])
async def test_removed_precondition_does_not_let_headers_into_the_cache(
    origin: ScriptedOrigin, name: bytes, is_removed_by_rule: bool
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"fly-force-instance-id") or b"regular", FRESH)

    rules = f'request_headers = [{{ remove = ["{name.decode()}"] }}]' if is_removed_by_rule else ""
    lines = () if is_removed_by_rule else (b"Connection: " + name,)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        await edge.get(b"/a", name + b": *", *lines, b"Fly-Force-Instance-Id: poisoned")
        assert (await edge.get(b"/a")).body == b"regular"
