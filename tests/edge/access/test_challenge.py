"""The proof-of-work challenge."""

from __future__ import annotations

from pathlib import Path

import pytest

from neuro.config.sites.access import STRICT_BURST
from tests.edge.access.configured_edge import open_edge
from tests.support.edge import Reply
from tests.support.explain import explain
from tests.support.proof_of_work import solve
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import FRESH, TEXT

RULES = """
cache.default_ttl = "1h"
challenge = [
  { path = ["/hard"], difficulty = 10 },
  { path = ["/limited"], difficulty = 8, rate = "1/h" },
  { path = ["/misses"], difficulty = 8, applies_to = "misses", rate = "1/h" },
  { difficulty = 8 },
]
"""


def make_pass(reply: Reply, *, skip: int = 0, is_correct: bool = True) -> bytes:
    puzzle = (reply.get(b"set-cookie") or b"").decode()
    return b"Cookie: " + solve(puzzle, skip=skip, is_correct=is_correct).encode()


async def test_pass_admits_its_client_and_does_not_affect_caching(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    for path in (b"/", b"/robots.txt", b"/misses"):
        origin.gives(path, b"page", TEXT)
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        for _ in range(2):
            page = await edge.get(b"/")
            assert (page.status, page.get(b"cache-control")) == (403, b"no-store")
            assert (await edge.get(b"/", make_pass(page))).body == b"page"
        assert [request.get(b"cookie") for request in origin.requests] == [None]
        assert (edge.count("challenges_issued"), edge.count("challenge_passes_accepted")) == (2, 2)
        assert (await edge.get(b"/robots.txt")).status == 200
        cookie = make_pass(await edge.get(b"/"))
        for lines, reason in (((), "challenge"), ((cookie,), "fresh")):
            report = explain(edge, b"/", *lines)
            assert report["decision"]["reason"] == reason
            assert [rule["responds"] for rule in report["site"]["rules"]] == [not lines]
        statuses = [(await edge.get(b"/misses", *lines)).status for lines in ((), (cookie,), ())]
        assert statuses == [403, 200, 200]


async def test_forged_pass_fails(origin: ScriptedOrigin, tmp_path: Path) -> None:
    async with open_edge(tmp_path, origin.url, RULES, "edge.trust_forwarded_host = true") as edge:
        page = await edge.get(b"/")
        valid = make_pass(page)
        forged = [make_pass(page, is_correct=False), valid[:-1], valid[:-1] + b"x", valid + b"00"]
        puzzle = bytes.fromhex(valid.decode()[-88:-8])
        for at, byte in enumerate(puzzle):  # Each of these has a correct proof of work.
            changed = puzzle[:at] + bytes([byte ^ 1]) + puzzle[at + 1 :]
            forged.append(b"Cookie: " + solve(changed.hex()).encode())
        assert {(await edge.get(b"/", cookie)).status for cookie in forged} == {403}
        assert edge.count("challenge_passes_rejected") == 1 + len(puzzle)
        assert (await edge.get(b"/hard", valid)).status == 403
        assert (await edge.get(b"/", valid, b"X-Forwarded-Host: other.test")).status == 403
    async with open_edge(tmp_path, origin.url, RULES) as unrelated:
        assert (await unrelated.get(b"/", valid)).status == 403


async def test_pass_is_valid_until_its_key_is_discarded(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.gives(b"/", b"page", FRESH)
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        edge.service.set_cookie_keys([b"1"])
        cookie = make_pass(await edge.get(b"/"))
        for keys, status in ((b"2 1", 200), (b"3 2 1", 200), (b"4 3 2", 403)):
            edge.service.set_cookie_keys(keys.split())
            assert (await edge.get(b"/", cookie)).status == status


async def test_all_solutions_and_addresses_of_a_pass_share_one_rate_limit(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.gives(b"/limited", b"page", FRESH)
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        page = await edge.get(b"/limited")
        for number, status in enumerate([200] * STRICT_BURST + [429]):
            lines = (make_pass(page, skip=number), b"X-Forwarded-For: 10.0.0.%d" % number)
            assert (await edge.get(b"/limited", *lines)).status == status
        assert (await edge.get(b"/limited", make_pass(await edge.get(b"/limited")))).status == 200


@pytest.mark.parametrize(
    ("method", "header", "mode"),
    [
        (b"GET", b"Sec-Fetch-Site: same-origin", b"reload"),
        (b"GET", b"Sec-Fetch-Site: none", b"reload"),
        (b"GET", b"Referer: http://site.test/", b"reload"),
        (b"GET", b"Sec-Fetch-Site: same-site", b"sandbox"),
        (b"GET", b"Sec-Fetch-Site: cross-site\r\nReferer: http://site.test/", b"sandbox"),
        (b"GET", b"Referer: http://site.test.example/", b"sandbox"),
        (b"GET", b"Accept: text/html", b"sandbox"),
        (b"POST", b"Sec-Fetch-Site: same-origin", b"never"),
        (b"DELETE", b"Sec-Fetch-Site: cross-site", b"never"),
    ],
)
async def test_page_reloads_only_safe_requests_of_its_own_origin(
    origin: ScriptedOrigin, tmp_path: Path, method: bytes, header: bytes, mode: bytes
) -> None:
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        page = await edge.request(method, b"/a/b?c=/d", header)
    refresh = {b"reload": b"10; url=./b?c=/d", b"sandbox": b"10; url=./b?c=/d&neurocache_retry"}
    assert (page.get(b"refresh"), page.get(b"vary")) == (refresh.get(mode), b"*")
    assert b'data-retry="%b"' % mode in page.body
    assert b"<a " not in page.body  # A link would repeat the request with the site's authority.


async def test_retry_page_keeps_its_sandbox_and_stays_on_its_host(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    rules = RULES + 'response_headers = [{ remove = ["Content-Security-Policy"] }]'
    async with open_edge(tmp_path, origin.url, rules) as edge:
        for start, url in (
            (b"/?", b"./"),
            (b"//a.test?b&", b"./a.test?b"),
            (b'/?"<a>&b&', b"./?&#34;&#60;a&#62;&#38;b"),
        ):
            page = await edge.get(start + b"neurocache_retry", b"Sec-Fetch-Site: same-origin")
            assert b'content="0; url=%b">' % url in page.body
            assert page.get(b"refresh") is None  # Firefox would follow it without the sandbox.
            policy = (page.get(b"content-security-policy") or b"").split()
            assert b"sandbox" in policy
            assert b"allow-same-origin" not in policy
        for line in (b"Sec-Fetch-Site: cross-site", b"Referer: http://other.test/", b"Accept: */*"):
            page = await edge.get(b"/?neurocache_retry", line)
            assert b"<script" not in page.body
            assert b"refresh" not in page.body
        for start in (b"/", b"/a&", b"/?a=", b"/?a?"):
            assert b"detail=challenge" in (await edge.get(start + b"neurocache_retry")).cache_status
        assert explain(edge, b"/?neurocache_retry")["decision"]["reason"] == "retry-page"
    assert not origin.requests


async def test_rule_for_misses_admits_a_limited_rate_of_subresources(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.gives(b"/misses", b"data", b"Cache-Control: no-store")
    own, script = b"Sec-Fetch-Site: same-origin", b"Sec-Fetch-Mode: cors"
    async with open_edge(tmp_path, origin.url, RULES) as edge:
        assert (await edge.get(b"/", own, script)).status == 403
        assert (await edge.get(b"/misses", own, b"Sec-Fetch-Mode: navigate")).status == 403
        assert (await edge.get(b"/misses", b"Sec-Fetch-Site: cross-site", script)).status == 403
        for client, admitted in enumerate([STRICT_BURST] * 4 + [0]):
            lines = (own, script, b"X-Forwarded-For: 10.0.%d.1" % client)
            replies = [await edge.get(b"/misses", *lines) for _ in range(2 * STRICT_BURST)]
            assert sum(reply.status == 200 for reply in replies) == admitted
