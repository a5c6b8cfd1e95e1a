"""Site rules hold for the responses that are easy to miss: a 304, a late 413, a flood of purges."""

from __future__ import annotations

import pytest

from tests.support.edge import run_edge
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import read_site

FRESH = b"Cache-Control: max-age=60"


async def test_a_304_from_the_cache_gets_the_headers_of_the_response_it_confirms(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/page", b"a", FRESH, b'ETag: "1"', b"Content-Type: text/html")
    origin.gives(b"/image", b"a", FRESH, b'ETag: "1"', b"Content-Type: image/png")
    site = 'response_headers = [{ content_types = ["text/html"], set = { X-Policy = "new" } }]'
    async with run_edge(origin.url, rules=read_site(site)) as edge:
        for target, expected in ((b"/page", b"new"), (b"/image", None)):
            await edge.get(target)
            reply = await edge.get(target, b'If-None-Match: "1"')
            assert (reply.status, reply.get(b"x-policy")) == (304, expected)


async def test_a_chunked_body_over_the_limit_gets_the_sites_response(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/upload", b"ok")
    site = 'body_limit = [{ bytes_max = 4 }]\ncors.origins = ["https://app.test"]'
    async with run_edge(origin.url, rules=read_site(site)) as edge:
        client = await edge.connect()
        client.send(
            b"POST", b"/upload", [b"Transfer-Encoding: chunked", b"Origin: https://app.test"]
        )
        client.writer.write(b"5\r\nhello\r\n0\r\n\r\n")
        reply = await client.read()
        client.close()
    assert (reply.status, reply.body) == (413, b"The request body is larger than 4 bytes\n")
    assert reply.get(b"access-control-allow-origin") == b"https://app.test"


@pytest.mark.slow
async def test_a_denied_client_cannot_flood_python(origin: ScriptedOrigin) -> None:
    async with run_edge(origin.url, rules=read_site('access.deny = ["127.0.0.0/8"]')) as edge:
        assert (await edge.get(b"/\xc3\xa4")).status == 403
        assert edge.service.stats()["slow_path"] == 0
        edge.service.router.serve_acme_challenges({b"a": b"proof"})
        client, sent = await edge.connect(), 0
        # Python gets a burst of 2,000, and then 100 a second.
        while edge.service.stats()["slow_path"] == sent and sent < 20_000:
            for _ in range(100):
                client.send(b"GET", b"/.well-known/acme-challenge/a")
            assert {(await client.read()).status for _ in range(100)} <= {200, 403}
            sent += 100
        client.close()
        assert edge.service.stats()["slow_path"] < sent


async def test_an_address_header_is_trusted_only_where_a_rule_sets_it(
    origin: ScriptedOrigin,
) -> None:
    for path in (b"/api/a", b"/page"):
        origin.gives(path, b"a", FRESH)
    site = 'request_headers = [{ path = ["/api/*"], set = { X-Visitor = "$remote_addr" } }]'
    async with run_edge(origin.url, rules=read_site(site)) as edge:
        for path in (b"/api/a", b"/page") * 2:
            await edge.get(path, b"X-Visitor: forged")
    assert (origin.counts[b"/api/a"], origin.counts[b"/page"]) == (1, 2)


@pytest.mark.parametrize("table", ["access", "bypass", "request_headers", "response_headers"])
def test_a_rule_for_no_path_is_rejected(table: str) -> None:
    with pytest.raises(ValueError, match="path: the list is empty"):
        read_site(f"{table} = [{{ path = [] }}]")


@pytest.mark.parametrize(
    ("site", "status"),
    [
        ("", 200),
        ('access.deny = ["127.0.0.0/8"]', 403),
        ('respond = [{ path = ["/*"], status = 204 }]', 204),
    ],
)
async def test_only_pending_acme_challenges_skip_the_site(
    origin: ScriptedOrigin, site: str, status: int
) -> None:
    path = b"/.well-known/acme-challenge/"
    origin.gives(path + b"a", b"origin", b"Cache-Control: no-store")
    async with run_edge(origin.url, rules=read_site(site)) as edge:
        edge.service.router.serve_acme_challenges({b"a": b"a.key"})
        assert (await edge.get(path + b"a")).body == b"a.key\n"
        edge.service.router.serve_acme_challenges({b"b": b"b.key"})
        assert (await edge.get(path + b"b")).body == b"b.key\n"
        assert (await edge.get(path + b"a")).status == status
        assert edge.count("slow_path") == 2
