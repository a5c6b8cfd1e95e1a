"""Variants, stale hits and conditionals in proxy/hit.zig agree with the full caching rules.

A response counts as native if Python received no event.
"""

from __future__ import annotations

import random
import time

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from neuro._core.slab import NO_DIRECT_HIT, VARIANTS
from neuro.config.sites.rules import CompressionConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.engine.cache import (
    CacheRequest,
    EntryMeta,
    StoredResponse,
    variant_key,
)
from neuro.engine.cache.reply import build_reply
from neuro.engine.http.caching.vary import selecting_values
from neuro.engine.http.dates import format_date
from neuro.engine.http.headers import Headers
from neuro.engine.storage import ObjectHead
from neuro.native import call_caching_rule
from neuro.sites.host_routing import encode_sites
from neuro.sites.site_rules import SiteRules
from tests.engine.cache.decisions import variant_suffix
from tests.engine.engine_driver import HOST, Client, EngineDriver, Response, install
from tests.engine.http.caching_rules import select_headers
from tests.support.waiting import DEADLINE_S

CODINGS = st.lists(st.sampled_from(["gzip", "br", "zstd"]), max_size=3, unique=True)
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


def put_marker(driver: EngineDriver, path: str, names: tuple[bytes, ...], nonce: int) -> None:
    body = call_caching_rule("marker_body", nonce, names, True)
    driver.put(path, body, flags=NO_DIRECT_HIT | VARIANTS, headers=b"")


def make_rules(codings: list[str]) -> SiteRules:
    compression = CompressionConfig(encodings=tuple(codings))
    return SiteRules(
        SiteConfig(hosts=("*",), origins=(OriginEntry("http://o"),), compression=compression)
    )


@pytest.mark.slow
def test_a_variant_is_found_by_the_key_that_python_makes() -> None:
    """The engine never serves the wrong variant, and serves typical browser requests natively."""
    with EngineDriver() as driver:
        client = driver.client()
        count = 0

        @settings(max_examples=300, deadline=None, suppress_health_check=list(HealthCheck))
        @given(CODINGS, NAMES, LINES)
        def check(
            codings: list[str], names: tuple[bytes, ...], lines: list[tuple[str, str]]
        ) -> None:
            nonlocal count
            count += 1
            path = f"/{count}"
            rules = make_rules(codings)
            install(driver, encode_sites([rules]))
            put_marker(driver, path, names, count)
            sent = Headers((name.encode(), value.strip().encode()) for name, value in lines)
            values = selecting_values(names, select_headers(rules.table, sent))
            key = variant_key(f"http://{HOST}{path}".encode(), count, variant_suffix(names, values))
            assert key is not None
            driver.put(key=key, body=b"right")
            client.get(path, *(f"{name}: {value}" for name, value in lines))
            odd = ('"', "q=2", "q=x", "v=1", "x-gzip", "a" * 99, "Q=")
            text = " ".join(value for _, value in lines)
            events = driver.engine.stats()["slow_path"]
            if any(mark in text for mark in odd) or ", ;" in f", {text}" or has_repeats(sent):
                # If unsure, the engine may fall back to Python, but it must not serve a wrong
                # variant.
                respond_or_read_hit(driver, client, b"right")
                return
            assert client.read_response().body == b"right"
            assert driver.engine.stats()["slow_path"] == events
            driver.assert_no_event()

        check()


def has_repeats(sent: Headers) -> bool:
    """Whether a list header is empty or repeats an item. Such requests fall back to Python."""
    for name in (b"accept-encoding", b"accept-language"):
        items = [member.partition(b";")[0].strip().lower() for member in sent.list_members(name)]
        if len(set(items)) != len(items) or b"" in items:
            return True
    return False


def respond_or_read_hit(driver: EngineDriver, client: Client, body: bytes) -> None:
    deadline = time.monotonic() + DEADLINE_S
    client.socket.settimeout(0.002)
    try:
        while time.monotonic() < deadline:
            driver.waiting.extend(driver.poll())
            if driver.waiting:
                client.socket.settimeout(DEADLINE_S)
                driver.respond_in_full(driver.next_request().request)
                driver.next_any()
                assert client.read_response().body == b"from python"
                return
            try:
                if client._fill():
                    client.socket.settimeout(DEADLINE_S)
                    assert client.read_response().body == body
                    return
            except TimeoutError:
                continue
        raise AssertionError("neither a response nor an event")
    finally:
        client.socket.settimeout(DEADLINE_S)


def test_a_variant_that_is_not_stored_or_no_marker_goes_to_python() -> None:
    with EngineDriver() as driver:
        put_marker(driver, "/a", (b"accept-encoding",), 7)
        client = driver.client()
        client.get("/a", "Accept-Encoding: gzip")
        event = driver.next_request()
        driver.respond_in_full(event.request)
        assert client.read_response().body == b"from python"


def test_stale_hits_are_native_but_for_the_one_that_revalidates() -> None:
    with EngineDriver() as driver:
        install(driver, encode_sites([make_rules([])]))
        driver.put("/a", b"old", lifetime_s=-5, age_s=65, stale_while_revalidate_s=1000)
        clients = [driver.client() for _ in range(8)]
        for client in clients:
            client.get("/a")
        event = driver.next_request()
        others = 0
        for client in clients:
            client.socket.settimeout(0.5)
            try:
                response = client.read_response()
            except TimeoutError:
                continue  # This request went to Python.
            others += 1
            assert response.body == b"old"
            age, left = response.get(b"Age"), -5
            assert age is not None and int(age) >= 65
            left = 60 - int(age)
            status = f"NeuroCache; hit; ttl={left}; detail=stale-while-revalidate"
            assert response.get(b"Cache-Status") == status.encode()
        assert others == 7
        driver.assert_no_event()
        assert driver.engine.stats()["outcomes"]["stale"] == 7
        driver.respond_in_full(event.request)


@pytest.mark.parametrize(("stale_s", "window_s"), [(5, 0), (5, 5), (5, 4), (100, 99)])
def test_beyond_the_window_every_request_goes_to_python(stale_s: int, window_s: int) -> None:
    with EngineDriver() as driver:
        driver.put("/a", lifetime_s=-stale_s, stale_while_revalidate_s=window_s)
        client = driver.client()
        for _ in range(3):
            client.get("/a")
            event = driver.next_request()
            driver.respond_in_full(event.request)
            assert client.read_response().body == b"from python"
            driver.next_any()


def test_request_directives_go_to_python_if_enabled() -> None:
    rules = SiteRules(
        SiteConfig(hosts=("*",), origins=(OriginEntry("http://o"),)), obeys_directives=True
    )
    with EngineDriver() as driver:
        install(driver, encode_sites([rules]))
        driver.put("/a")
        client = driver.client()
        client.get("/a")
        assert client.read_response().body == b"hello"
        for line in ("Cache-Control: no-cache", "pragma: no-cache"):
            client.get("/a", line)
            driver.respond_in_full(driver.next_request().request)
            assert client.read_response().body == b"from python"
            driver.next_any()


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
        assert driver.engine.stats()["slow_path"] == 0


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
