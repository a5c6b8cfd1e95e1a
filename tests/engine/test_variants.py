"""Variants, stale hits and conditionals in proxy/hit.zig agree with the full caching rules."""

from __future__ import annotations

import random
import time
from itertools import count, permutations

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from neuro.config.sites.rules import CompressionConfig
from neuro.config.sites.schema import KeyConfig
from neuro.engine.cache import (
    CacheRequest,
    EntryMeta,
    StoredResponse,
)
from neuro.engine.cache.reply import build_reply
from neuro.engine.http.dates import format_date
from neuro.engine.http.headers import Headers
from neuro.engine.storage import ObjectHead
from tests.engine.engine_driver import FRESH, HOST, EngineDriver, Response
from tests.support.edge import site_rules

CODINGS = [each for size in range(4) for each in permutations(["gzip", "br", "zstd"], size)]
ITEM = st.sampled_from(
    ["gzip", "br", "zstd", "identity", "*", "deflate", "GZIP", "x-gzip", "de", ""]
)
WEIGHT = st.sampled_from(
    [
        "",
        ";q=1",
        ";q=0",
        ";q=0.5",
        "; q=0.50",
        ";Q=0.5",
        ";q=1.000",
        ";q=0.001",
        ";q=2",
        ";q=x",
        ";v=1",
    ]
)
MEMBER = st.builds(lambda item, weight: item + weight, ITEM, WEIGHT)
VALUE = st.one_of(
    st.lists(MEMBER, max_size=4).map(", ".join),
    st.sampled_from(['"a,b"', "a ,b", ",", "gzip, deflate, br, zstd", "a" * 2000]),
)
LINES = st.lists(
    st.tuples(st.sampled_from(["Accept-Encoding", "accept-language", "X-Kind"]), VALUE), max_size=4
)
NAMES = st.lists(
    st.sampled_from([b"accept-encoding", b"accept-language", b"x-kind"]),
    min_size=1,
    max_size=3,
    unique=True,
).map(lambda names: tuple(sorted(names)))


@pytest.mark.slow
def test_a_hit_finds_the_variant_that_a_miss_has_stored() -> None:
    """Typical browser requests do not need the full lookup of fetch/lookup.zig."""
    key = KeyConfig(ignored_headers=("x-kind",))  # Unless Vary names it.
    sites = [
        site_rules(f"{number}.test", key=key, compression=CompressionConfig(encodings=codings))
        for number, codings in enumerate(CODINGS)
    ]
    with EngineDriver(sites=sites) as driver:
        client, numbers = driver.client(), count()

        @settings(max_examples=300, deadline=None, suppress_health_check=list(HealthCheck))
        @given(st.sampled_from([site.hosts[0] for site in sites]), NAMES, LINES)
        def check(host: str, names: tuple[bytes, ...], lines: list[tuple[str, str]]) -> None:
            vary = b"Vary: " + b", ".join(names)
            driver.origin.default = lambda request: request.respond(b"right", FRESH, vary)
            sent = Headers((name.encode(), value.strip().encode()) for name, value in lines)
            head = f"GET /{next(numbers)} HTTP/1.1\r\nHost: {host}\r\n".encode()
            hits = driver.stats()["hits_native"]
            for _ in range(2):
                client.send(head + sent.to_bytes() + b"\r\n")
                assert client.read_response().body == b"right"
            fetched = driver.origin.take()
            odd = ('"', "q=2", "q=x", "v=1", "x-gzip", "a" * 99, "Q=")
            text = " ".join(value for _, value in lines)
            if not (any(mark in text for mark in odd) or ", ;" in f", {text}" or has_repeats(sent)):
                assert (len(fetched), driver.stats()["hits_native"]) == (1, hits + 1)

        check()


def has_repeats(sent: Headers) -> bool:
    """Whether a list header is empty or repeats an item. Such requests need the full lookup."""
    for name in (b"accept-encoding", b"accept-language"):
        items = [member.partition(b";")[0].strip().lower() for member in sent.list_members(name)]
        if len(set(items)) != len(items) or b"" in items:
            return True
    return False


def test_stale_hits_are_served_while_one_revalidation_runs(driver: EngineDriver) -> None:
    driver.put("/held", b"old", lifetime_s=-5, age_s=65, stale_while_revalidate_s=1000)
    for client in [driver.client() for _ in range(8)]:
        client.get("/held")
        response = client.read_response()
        age_s = int(response.get(b"Age") or 0)
        assert (response.body, age_s >= 65) == (b"old", True)
        status = f"NeuroCache; hit; ttl={60 - age_s}; detail=stale-while-revalidate"
        assert response.get(b"Cache-Status") == status.encode()
    assert driver.next_origin_request().target == b"/held"
    driver.wait_for_stat("access_recorded", 8)
    assert driver.stats()["outcomes"]["stale"] == 8
    driver.assert_not_forwarded()


@pytest.mark.parametrize(("stale_s", "window_s"), [(5, 0), (5, 5), (5, 4), (100, 99)])
def test_request_beyond_the_stale_window_waits_for_the_origin(
    driver: EngineDriver, stale_s: int, window_s: int
) -> None:
    driver.put("/a", lifetime_s=-stale_s, stale_while_revalidate_s=window_s)
    client = driver.client()
    client.get("/a")
    assert client.read_response().body == b"origin: /a"


def test_request_directives_reach_the_origin_if_enabled(driver: EngineDriver) -> None:
    driver.reload(request_directives=True)
    client = driver.client()
    for line in ("Cache-Control: no-cache", "pragma: no-cache"):
        driver.put("/a")
        client.get("/a")
        assert client.read_response().body == b"hello"
        client.get("/a", line)
        assert client.read_response().body == b"origin: /a"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_hits_match_the_general_reply_builder(seed: int) -> None:
    chance = random.Random(seed)
    with EngineDriver() as driver:
        client = driver.client()
        for number in range(150):
            now = int(time.time())
            body = bytes(chance.randrange(256) for _ in range(chance.choice([0, 1, 10, 3000])))
            status = chance.choice([200, 200, 200, 203, 301, 404, 410, 500])
            modified = now - chance.choice([0, 10, 1000])
            lines = [(b"Date", format_date(now - chance.choice([0, 10, 500])))]
            if chance.random() < 0.6:
                lines.append((b"Last-Modified", format_date(modified)))
            if chance.random() < 0.6:
                lines.append((b"ETag", chance.choice([b'"v1"', b'W/"v1"', b'"v,2"'])))
            lines.append((b"Content-Type", b"text/plain"))
            key = f"http://{HOST}/{number}".encode()
            head = ObjectHead(
                status=status,
                headers=lines,
                born=now - 7,
                expires=now + 1000,
                last_modified=modified if any(n == b"Last-Modified" for n, _ in lines) else 0,
                meta=EntryMeta(response_time_s=now).to_bytes(),
            )
            rendered = head.render()
            fill = driver.slab.begin_fill(
                key,
                status=status,
                headers=rendered.headers,
                headers_304=rendered.headers_304,
                meta=head.meta,
                body_length=len(body),
                etag_offset=rendered.etag_offset,
                etag_length=rendered.etag_length,
                last_modified=head.last_modified,
                born=head.born,
                expires=head.expires,
            )
            fill.write(body)
            fill.publish().release()
            conditions = choose_conditions(chance, now, modified, len(body))
            method = chance.choice(["GET", "GET", "GET", "HEAD"])
            client.get(f"/{number}", *(f"{n}: {v}" for n, v in conditions), method=method)
            response = client.read_response(is_head=method == "HEAD")
            check_reply(driver, key, method, conditions, response, body)
        driver.assert_not_forwarded()


def choose_conditions(
    chance: random.Random, now: int, modified: int, length: int
) -> list[tuple[str, str]]:
    dates = [format_date(moment).decode() for moment in (now - 2000, modified, modified - 1, now)]
    tags = ['"v1"', 'W/"v1"', '"v,2", "v1"', "*", '"x"', ""]
    ranges = [
        "bytes=0-0",
        "bytes=-1",
        "bytes=5-",
        f"bytes={length}-",
        "x",
        "bytes=3-1",
    ]
    conditions = []
    for name, values in (
        ("If-None-Match", tags),
        ("If-Modified-Since", [*dates, "nonsense"]),
        ("Range", ranges),
        ("If-Range", [*tags[:2], *dates]),
    ):
        if chance.random() < 0.35:
            conditions.append((name, chance.choice(values)))
    return conditions


def check_reply(
    driver: EngineDriver,
    key: bytes,
    method: str,
    conditions: list[tuple[str, str]],
    response: Response,
    body: bytes,
) -> None:
    headers = Headers((name.encode(), value.encode()) for name, value in conditions)
    request = CacheRequest(method.encode(), key, headers)
    pinned = driver.slab.acquire(key)
    assert pinned is not None
    stored = StoredResponse.from_object(pinned)
    pinned.release()
    age = response.get(b"Age")
    assert age is not None
    now = stored.born_s + int(age)  # The time at which the engine responded.
    status = b"hit; ttl=%d" % stored.ttl_s(now)
    reply = build_reply(request, stored, now, status)
    told = sorted((name.lower(), value) for name, value in response.fields)
    expected = [(name.lower(), value) for name, value in reply.fields]
    if reply.length is not None and reply.status != 304:
        expected.append((b"content-length", b"%d" % reply.length))
    if reply.status == 416:  # A synthetic response, so its Date is the current time.
        told = [line for line in told if line[0] != b"date"]
        expected = [line for line in expected if line[0] != b"date"]
    assert (response.status, told) == (reply.status, sorted(expected)), conditions
    if method == "GET" and reply.length is not None:
        assert response.body == body[reply.offset : reply.offset + reply.length]
