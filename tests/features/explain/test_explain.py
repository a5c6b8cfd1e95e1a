"""The result of explain matches what the node then does with the request."""

from __future__ import annotations

import asyncio
import random
import time
from typing import TYPE_CHECKING

import pytest

from neuro.cli.ctl.explain import describe
from neuro.config import load_config
from neuro.config.sites.rules import BypassRule, TtlRule
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.edge.sites.cache_decision_log import DecisionLog
from neuro.util.clock import SystemClock
from tests.support.edge import Edge, StartEdge, poll_until
from tests.support.explain import URL, explain
from tests.support.video import SLICE, Video

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
    from tests.support.waiting import Until

HOST = b"site.test"
STEPS = 150
AGREED_MIN = 30
"""Minimum number of checked steps. Steps that cross a clock second are not checked."""

CONTROLS = (
    *("max-age=60", "max-age=0", "max-age=1", "no-store", "private", "no-cache", "public"),
    *("max-age=0, stale-while-revalidate=60", "max-age=0, must-revalidate", "s-maxage=60"),
    *("max-age=60, stale-if-error=60", ""),
)
EXTRAS = (
    *(b'ETag: "1"', b"Vary: X-Kind", b"Set-Cookie: a=b", b"Vary: *", b"Age: 7", b"Expires: 0"),
    b"Last-Modified: Mon, 02 Nov 2026 00:00:00 GMT",
)
REQUESTS = (
    *(b"X-Kind: 1", b"X-Kind: 2", b"Authorization: Basic eA==", b"Cookie: a=b", b"X-Pass: 1"),
    *(b"If-Match: *", b"Range: bytes=0-1", b'If-None-Match: "1"', b"Cache-Control: no-cache"),
)
BECOMES = {
    "HIT": {"HIT"},
    "STALE": {"STALE"},
    "REVALIDATE": {"REVALIDATED", "MISS", "STALE"},
    "MISS": {"MISS"},
    "BYPASS": {"BYPASS"},
    "ERROR": {"ERROR"},
}
"""Possible cache statuses for each predicted one. An origin error may lead to a stale hit."""


def site_config(origin: ScriptedOrigin) -> SiteConfig:
    bypass = (BypassRule(headers=("x-pass",)),)
    return SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), x_cache=True, bypass=bypass)


@pytest.mark.parametrize("obeys_requests", [False, True])
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
async def test_explained_decision_matches_the_node(
    origin: ScriptedOrigin, start_edge: StartEdge, seed: int, obeys_requests: bool
) -> None:
    chance = random.Random(seed)
    agreed: list[str] = []
    met: set[str] = set()
    options = {"rules": site_config(origin), "request_directives": obeys_requests}
    async with start_edge(origin.url, **options) as edge:
        for step in range(STEPS):
            target = b"/%d" % chance.randrange(4)
            control = b"Cache-Control: " + chance.choice(CONTROLS).encode()
            extras = chance.sample(EXTRAS, chance.randrange(3))
            origin.gives(target, b"body", control, *extras, b"Last-Check: 1")
            lines = chance.sample(REQUESTS, chance.randrange(3))
            method = chance.choice((b"GET", b"GET", b"GET", b"HEAD", b"POST"))
            started_s = int(time.time())
            result = explain(edge, target, *lines, method=method)["decision"]
            reply = await edge.request(method, target, *lines)
            met.add(result["cache_status"])
            is_checked = int(time.time()) == started_s
            word = (reply.get(b"x-cache") or b"").decode()
            if word == "STALE" or method == b"HEAD":
                await settle(edge, target)
            if not is_checked:
                continue
            said = (seed, step, target, lines, result, word, reply.cache_status)
            # A matching HEAD response freshens the stored response (RFC 9111 section 4.3.5).
            revalidated = {"REVALIDATED"} if method == b"HEAD" else set()
            assert word in BECOMES[result["cache_status"]] | revalidated, said
            agreed.append(result["cache_status"])
    assert len(agreed) >= AGREED_MIN
    assert {"HIT", "MISS", "BYPASS"} <= met


async def settle(edge: Edge, target: bytes) -> None:
    """Wait until background revalidation has finished."""
    async with asyncio.timeout(30):
        while explain(edge, target)["fetch"]["is_fetching"] or edge.count("background_tasks"):
            await asyncio.sleep(0.005)


async def test_key_lists_its_components(origin: ScriptedOrigin, start_edge: StartEdge) -> None:
    key = KeyConfig(query_allow=("page",), headers=("X-Kind",))
    rules = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), key=key)
    origin.gives(b"/k", b"x", b"Cache-Control: max-age=60", b"Vary: Accept-Language")
    async with start_edge(origin.url, rules=rules) as edge:
        await edge.get(b"/k?page=1&utm=2", b"X-Kind: a", b"Accept-Language: de")
        told = explain(edge, b"/k?utm=9&page=1", b"X-Kind: a", b"Accept-Language: de")
        assert told["key"]["primary"] == f"{URL}/k?page=1"
        assert told["key"]["parameters_kept"] == ["page=1"]
        assert told["key"]["parameters_dropped"] == ["utm=9"]
        assert told["key"]["selected_by"] == [
            {"name": "accept-language", "value": "de", "because": "Vary"},
            {"name": "x-kind", "value": "a", "because": "site.key"},
        ]
        assert told["decision"]["cache_status"] == "HIT"
        other = explain(edge, b"/k?page=1", b"X-Kind: b", b"Accept-Language: de")
        assert (other["decision"]["reason"], other["stored"]) == ("vary-miss", None)
        assert other["decision"]["source"] == "RFC 9111 section 4.1"
        assert "variants for other headers: 1" in "\n".join(describe(URL, other | {"node": 1}))


async def test_a_lifetime_rule_is_named_with_what_it_did(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    rules = SiteConfig(
        hosts=("*",),
        origins=(OriginEntry(origin.url),),
        ttl=(TtlRule(ttl_ms=60_000, mode="override"), TtlRule(ttl_ms=9_000, path=("/a*",))),
    )
    origin.gives(b"/a", b"x", b"Cache-Control: no-cache")
    origin.gives(b"/private", b"x", b"Cache-Control: private, no-cache")
    async with start_edge(origin.url, rules=rules) as edge:
        for target in (b"/a", b"/private"):
            await edge.get(target)
        rules_of = explain(edge, b"/a")["site"]["rules"]
        assert [(rule["summary"], rule["note"]) for rule in rules_of] == [
            ("override", "applies to the stored response"),
            ("default /a*", "not applied: an earlier rule matches this response"),
        ]
        (rule,) = explain(edge, b"/private")["site"]["rules"]
        assert rule["note"].startswith("no response is cached")


async def test_cookies_that_the_origin_does_not_receive_are_named(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    key = KeyConfig(cookies=("language",))
    rules = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), key=key)
    async with start_edge(origin.url, rules=rules) as edge:
        report = explain(edge, b"/", b"Cookie: _ga=1; language=de")
        assert report["key"]["cookies_removed"] == ["_ga"]


async def test_nonce_is_named_as_the_reason_that_a_rule_sets_no_ttl(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    rules = SiteConfig(
        hosts=("*",),
        origins=(OriginEntry(origin.url),),
        ttl=(TtlRule(ttl_ms=60_000, mode="override"),),
    )
    nonce = b"Content-Security-Policy: script-src 'nonce-abc'"
    origin.gives(b"/without-ttl", b"x", nonce)
    origin.gives(b"/with-ttl", b"x", nonce, b"Cache-Control: max-age=600")
    async with start_edge(origin.url, rules=rules) as edge:
        for target in (b"/without-ttl", b"/with-ttl"):
            await edge.get(target)
        report = explain(edge, b"/without-ttl")
        assert "has a nonce" in report["storability"]["explanation"]
        assert report["advice"] is None
        (rule,) = explain(edge, b"/with-ttl")["site"]["rules"]
        assert "has a CSP nonce" in rule["note"]


async def test_the_last_response_is_explained_by_the_rule_that_decided(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/p", b"x", b"Cache-Control: private, max-age=60")
    await edge.get(b"/p")
    told = explain(edge, b"/p")
    checked = told["storability"]
    assert (checked["cache_status"], checked["reason"]) == ("NOT-STORED", "private")
    assert checked["source"] == "RFC 9111 section 5.2.2.7"
    assert checked["origin"] == origin.url
    assert told["uncacheable_for_s"] > 0
    assert [event["cache_status"] for event in told["events"]] == ["NOT-STORED", "MISS"]
    assert told["holders"] == {"this_node": False, "peers": None, "owner": None}


async def test_a_response_that_breaks_off_is_explained_as_not_stored(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    @origin.on(b"/cut")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\n")
        await request.send(b"Content-Length: 10\r\n\r\nhalf")
        request.cut()

    await edge.assert_cut(b"/cut")
    await until(lambda: "incomplete" in str(explain(edge, b"/cut")["storability"]))
    last = explain(edge, b"/cut")["storability"]
    assert (last["cache_status"], last["reason"]) == ("NOT-STORED", "incomplete")


async def test_fetch_in_progress_is_reported_as_collapsible(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/slow")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(b"x", b"Cache-Control: max-age=60")

    pending = asyncio.create_task(edge.get(b"/slow"))
    await until(lambda: origin.counts[b"/slow"] == 1)
    told = explain(edge, b"/slow")
    assert told["fetch"]["is_fetching"]
    assert told["decision"]["cache_status"] == "COLLAPSED"
    go_on.set()
    await pending
    assert explain(edge, b"/slow")["decision"]["cache_status"] == "HIT"


async def test_holders_are_looked_up_by_primary_key(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/v", b"x", b"Cache-Control: max-age=60", b"Vary: X-Kind")
    await edge.get(b"/v")
    requested: list[bytes] = []

    def find_peers(key: bytes) -> list[int]:
        requested.append(key)
        return [2, 3]

    edge.service.explainer._find_peers = find_peers
    assert explain(edge, b"/v")["holders"] == {
        "this_node": True,
        "peers": ["2", "3"],
        "owner": None,
    }
    assert requested == [b"http://site.test/v"]


async def test_an_object_of_the_object_api_is_explained_too(edge: Edge) -> None:
    put = await edge.request(b"PUT", b"/cache/a", body=b"12345")
    assert put.status == 201
    told = explain(edge, b"/cache/a")
    assert (told["stored"]["bytes"], told["decision"]["status"]) == (5, 200)
    assert explain(edge, b"/cache/b")["decision"]["status"] == 404


async def test_a_redirect_to_https_names_the_option_that_did_it(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    async with start_edge(origin.url, redirects_to_https=True) as edge:
        result = explain(edge, b"/")["decision"]
        assert (result["status"], result["source"]) == (308, "https.redirect")


async def test_explain_defaults_to_browser_headers(edge: Edge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/z", b"x", b"Cache-Control: max-age=600", b"Content-Encoding: gzip")
    await edge.get(b"/z", b"Accept-Encoding: gzip, deflate, br")
    assert explain(edge, b"/z")["decision"]["cache_status"] == "HIT"
    told = explain(edge, b"/z", b"Accept-Encoding: ")
    assert (told["decision"]["reason"], told["request_headers"]) == ("vary-miss", [])


async def test_a_lifetime_that_a_rule_gave_is_not_called_the_origins(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    rules = SiteConfig(
        hosts=("*",), origins=(OriginEntry(origin.url),), ttl=(TtlRule(ttl_ms=9_000),)
    )
    origin.gives(b"/a", b"x")
    async with start_edge(origin.url, rules=rules) as edge:
        await edge.get(b"/a")
        told = explain(edge, b"/a")
    assert told["storability"]["explanation"] == "a TTL rule of the site sets the TTL"
    hows = {line["name"]: line["how"] for line in told["freshness"]["lines"]}
    assert hows["freshness_lifetime"] == "a TTL rule of the site"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "said", "requested"),
    [
        (b"200 OK", (), ()),
        (b"302 Found", (b"Location: /b",), ()),
        (b"200 OK", (b"Cache-Control: no-cache", b'ETag: "1"'), ()),
        (b"200 OK", (b"Cache-Control: max-age=600", b"Set-Cookie: a=b"), ()),
        (b"200 OK", (b"Cache-Control: max-age=600",), (b"X-Odd: 1",)),
        (
            b"200 OK",
            (b"Cache-Control: s-maxage=1, stale-while-revalidate=600", b"Age: 9", b'ETag: "1"'),
            (),
        ),
    ],
)
async def test_suggested_config_produces_a_hit(
    origin: ScriptedOrigin,
    start_edge: StartEdge,
    tmp_path: Path,
    status: bytes,
    said: tuple[bytes, ...],
    requested: tuple[bytes, ...],
) -> None:
    origin.gives(b"/a", b"x", *said, status=status)
    async with start_edge(origin.url) as edge:
        for _ in range(2):
            assert b"; hit" not in (await edge.get(b"/a?b", *requested)).cache_status
        told = explain(edge, b"/a?b", *requested)
    lines = told["advice"]["lines"]
    assert "    " + lines[0] in describe(URL, told | {"node": "1"})
    file = tmp_path / "neurocache.toml"
    file.write_text("\n".join(["[origin]", f'url = "{origin.url}"', *lines]))
    (rules,) = load_config({}, {}, config_file=file).config.sites
    async with start_edge(origin.url, rules=rules) as edge:
        await edge.get(b"/a?b", *requested)
        assert b"; hit" in (await edge.get(b"/a?b", *requested)).cache_status
        assert explain(edge, b"/a?b", *requested)["advice"] is None


async def test_nothing_is_advised_against_the_origins_private(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", b"Cache-Control: private")
    await edge.get(b"/a")
    assert explain(edge, b"/a")["advice"] is None


# -- The decision history is bounded and contains no URLs.


def test_the_last_events_of_a_key_are_kept_and_older_ones_go() -> None:
    memory = DecisionLog(SystemClock(), events_per_key_max=3)
    for number in range(5):
        memory.record(b"k", "MISS", str(number), 200, "o")
    assert [event.reason for event in memory.get(b"k")] == ["2", "3", "4"]
    assert memory.get(b"other") == []


def test_the_key_that_was_quiet_longest_is_forgotten_first() -> None:
    memory = DecisionLog(SystemClock(), keys_max=2)
    for key in (b"a", b"b", b"a", b"c"):
        memory.record(key, "MISS", "uri-miss")
    assert [len(memory.get(key)) for key in (b"a", b"b", b"c")] == [2, 0, 1]


def test_no_url_is_kept() -> None:
    memory = DecisionLog(SystemClock())
    memory.record(b"http://site.test/secret?token=1", "MISS", "uri-miss")
    assert "secret" not in repr(vars(memory))


@pytest.mark.parametrize(
    ("events", "is_worth"),
    [
        ([], True),
        ([("MISS", 200)], True),  # Served by a peer.
        ([("STORED", 200), ("MISS", 200), ("NOT-STORED", 200), ("MISS", 200)], True),
        ([("NOT-STORED", 200), ("MISS", 200)], False),
        ([("STORED", 200), ("NOT-STORED", 404), ("MISS", 404)], False),
        ([("STORED", 404), ("MISS", 404)], False),
        ([("STORED", 200), ("FAILED", 0)], False),
        ([("FAILED", 0), ("STORED", 200), ("MISS", 200)], True),
    ],
)
def test_private_or_rejected_responses_are_not_worth_prefetching(
    events: list[tuple[str, int]], *, is_worth: bool
) -> None:
    memory = DecisionLog(SystemClock())
    for word, status in events:
        memory.record(b"k", word, "", status)
    assert memory.may_be_shared(b"k") == is_worth


@pytest.mark.parametrize(
    ("method", "line", "cache_status", "needs_origin"),
    [
        (b"GET", b"Range: bytes=5-9", "HIT", False),
        (b"GET", b"Range: bytes=-5", "MISS", True),
        (b"GET", b"Range: bytes=5-9,-5", "HIT", True),
        (b"GET", b"Range: bytes=99999999-", "HIT", False),
        (b"GET", b'If-None-Match: "v1"', "HIT", False),
        (b"GET", b"Accept: */*", "HIT", True),
        (b"HEAD", b"Accept: */*", "HIT", False),
    ],
)
async def test_explained_decision_matches_the_node_for_a_sliced_file(
    origin: ScriptedOrigin,
    start_edge: StartEdge,
    method: bytes,
    line: bytes,
    cache_status: str,
    needs_origin: bool,
) -> None:
    video = Video(origin, 4 * SLICE)
    async with start_edge(origin.url, rules=site_config(origin), slice_bytes=SLICE) as edge:
        await edge.get(b"/clip", b"Range: bytes=0-0")
        await poll_until(lambda: edge.slab.stats()["objects_live"] == 2)
        document = explain(edge, b"/clip", line, method=method)
        reply = await edge.request(method, b"/clip", line)
    decision = document["decision"]
    assert decision["cache_status"] == reply.require(b"x-cache").decode() == cache_status
    assert ("origin" in (decision["then"] or "")) == (len(video.ranges) > 1) == needs_origin
    assert (document["stored"]["bytes"], document["stored"]["slice_bytes"]) == (4 * SLICE, SLICE)
