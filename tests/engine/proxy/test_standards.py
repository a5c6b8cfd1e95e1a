"""Newer caching standards over real sockets: interim responses, targeted cache control and more."""

from __future__ import annotations

import base64
import hashlib
import time

import pytest

from neuro.engine.http.dates import format_date
from tests.support.edge import Edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

FAR = b"Cache-Control: max-age=3600"
FRESH = b"Cache-Control: max-age=60"


@pytest.mark.parametrize("status", [b"102 Processing", b"103 Early Hints"])
async def test_9110_15_2_an_interim_response_is_passed_on_and_the_final_one_stored(
    edge: Edge, origin: ScriptedOrigin, status: bytes
) -> None:
    @origin.on(b"/i")
    async def respond(request: OriginRequest) -> None:
        link = b"Link: </a.css>; rel=preload"
        await request.send(b"HTTP/1.1 " + status + b"\r\n" + link + b"\r\n\r\n")
        await request.respond(b"x", FAR)

    first = await edge.get(b"/i")
    assert (first.informed, first.status, first.body) == ([int(status[:3])], 200, b"x")
    second = await edge.get(b"/i")
    assert (second.informed, origin.counts[b"/i"]) == ([], 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lines", "is_reused"),
    [
        ([b"CDN-Cache-Control: max-age=3600"], True),
        ([b"CDN-Cache-Control: max-age=99999999999"], True),
        ([b"CDN-Cache-Control: foobar, max-age=3600"], True),
        ([b"CDN-Cache-Control: max-age=3600", b"Age: 7200"], False),
        ([b"CDN-Cache-Control: max-age=0", FAR], False),
        ([b"CDN-Cache-Control: max-age=3600", b"Cache-Control: max-age=0"], True),
        ([b"CDN-Cache-Control: max-age=3600", b"Expires: 0"], True),
        ([b"CDN-Cache-Control: max-age=3600", b"Cache-Control: no-store"], True),
        ([b"CDN-Cache-Control: no-store", FAR], False),
        ([b"CDN-Cache-Control: private", FAR], False),
        ([b"CDN-Cache-Control: no-cache", FAR], False),
        ([b"CDN-Cache-Control: max-age=10000, &&&&&", b"Cache-Control: no-store"], False),
        ([b'CDN-Cache-Control: max-age="10000"', b"Cache-Control: no-store"], False),
    ],
)
async def test_9213_2_2_the_targeted_header_decides(
    edge: Edge, origin: ScriptedOrigin, lines: list[bytes], is_reused: bool
) -> None:
    origin.gives(b"/t", b"x", b"Date: " + format_date(int(time.time())), *lines)
    first = await edge.get(b"/t")
    await edge.get(b"/t")
    assert origin.counts[b"/t"] == (1 if is_reused else 2)
    told = next(line for line in lines if line.startswith(b"CDN"))
    assert first.get(b"cdn-cache-control") == told.partition(b": ")[2]


@pytest.mark.parametrize(
    ("lifetime", "age"), [(2**31 - 1, 2**31 - 8), (2**32 - 1, 2**31 - 2), (2**32 - 1, 2**31 + 9)]
)
async def test_9111_5_1_age_from_before_1970_is_never_reduced(
    edge: Edge, origin: ScriptedOrigin, lifetime: int, age: int
) -> None:
    origin.gives(b"/old", b"x", b"Cache-Control: max-age=%d" % lifetime, b"Age: %d" % age)
    await edge.get(b"/old")
    for method in (b"GET", b"HEAD"):
        reply = await edge.request(method, b"/old")
        assert age <= int(reply.get(b"age") or b"0") < age + 60
    assert origin.counts[b"/old"] == 1


async def test_9110_12_5_4_the_stored_language_that_a_request_likes_best_is_served(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    lines = (FAR, b"Vary: Accept-Language", b"Content-Language: de")
    origin.gives(b"/l", b"hallo", *lines)
    await edge.get(b"/l", b"Accept-Language: en, de")
    assert (await edge.get(b"/l", b"Accept-Language: fr;q=0.5, de;q=1.0")).body == b"hallo"
    assert origin.counts[b"/l"] == 1
    for other in (b"en", b"de;q=0.4, fr", b"de, fr", b"*"):
        count = origin.counts[b"/l"]
        await edge.get(b"/l", b"Accept-Language: " + other)
        assert origin.counts[b"/l"] == count + 1, other


async def test_9110_7_6_2_options_with_no_hops_left_are_served_here(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/o", b"", status=b"200 OK")
    reply = await edge.request(b"OPTIONS", b"/o", b"Max-Forwards: 0")
    assert (reply.status, origin.counts[b"/o"]) == (204, 0)
    assert b"GET" in (reply.get(b"allow") or b"")
    await edge.request(b"OPTIONS", b"/o", b"Max-Forwards: 1")
    assert origin.requests[-1].get(b"max-forwards") == b"0"


@pytest.mark.parametrize("rule", [FAR, b"Cache-Control: no-store"])
async def test_9211_2_what_caches_before_this_one_say_is_kept_for_the_request_they_had(
    edge: Edge, origin: ScriptedOrigin, rule: bytes
) -> None:
    origin.gives(b"/chain", b"x", rule, b"Cache-Status: Shield; hit")
    lines = (await edge.get(b"/chain")).lines
    told = [value.partition(b";")[0] for name, value in lines if name.lower() == b"cache-status"]
    assert told == [b"Shield", b"NeuroCache"]
    if rule == FAR:  # On a hit, no upstream cache was contacted.
        assert (await edge.get(b"/chain")).cache_status.startswith(b"NeuroCache; hit")


async def test_9112_6_3_an_unknown_transfer_coding_ends_with_the_connection(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/odd")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: identity\r\n" + FAR)
        await request.send(b"\r\n\r\nwhole")
        request.writer.close()

    for _ in range(2):
        reply = await edge.get(b"/odd")
        assert (reply.status, reply.body) == (200, b"whole")
        assert reply.get(b"transfer-encoding") in (None, b"chunked")
    assert origin.counts[b"/odd"] == 1


async def test_a_second_length_or_a_length_alongside_a_coding_is_stored_by_nobody(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    for path, head in (
        (b"/two", b"Content-Length: 1\r\nContent-Length: 2"),
        (b"/both", b"Transfer-Encoding: identity\r\nContent-Length: 1"),
        (b"/zip", b"Transfer-Encoding: gzip"),
    ):

        @origin.on(path)
        async def respond(request: OriginRequest, head: bytes = head) -> None:
            await request.send(b"HTTP/1.1 200 OK\r\n" + head + b"\r\n" + FAR + b"\r\n\r\nx")
            request.writer.close()

        assert (await edge.get(path)).status == 502
        assert (await edge.get(path)).status == 502


@pytest.mark.parametrize(
    ("target", "encoded"),
    [
        (b"/caf\xc3\xa9?q=\xd0\xb6%D0%B6", b"/caf%C3%A9?q=%D0%B6%D0%B6"),
        (b"//other.example/\xff", b"//other.example/%FF"),
    ],
)
async def test_9112_3_non_ascii_url_is_redirected_to_its_encoded_form(
    edge: Edge, origin: ScriptedOrigin, target: bytes, encoded: bytes
) -> None:
    origin.gives(encoded, b"x", FAR)
    for _ in range(2):
        reply = await edge.get(target)
        assert (reply.status, reply.get(b"location")) == (308, b"http://site.test" + encoded)
    assert origin.requests == []


# -- Origin headers for caches, through a real engine: cache groups, digests and targeted control.


def digest_line(name: bytes, body: bytes, algorithm: str = "sha-256") -> bytes:
    value = hashlib.new(algorithm.replace("-", ""), body).digest()
    return name + b": %b=:%b:" % (algorithm.encode(), base64.b64encode(value))


@pytest.mark.slow
@pytest.mark.parametrize("name", [b"Content-Digest", b"Repr-Digest"])
@pytest.mark.parametrize("algorithm", ["sha-256", "sha-512"])
async def test_9530_content_with_the_stated_digest_is_stored(
    edge: Edge, origin: ScriptedOrigin, name: bytes, algorithm: str
) -> None:
    origin.gives(b"/d", b"body", FRESH, digest_line(name, b"body", algorithm))
    await edge.get(b"/d")
    assert (await edge.get(b"/d")).body == b"body"
    assert origin.counts[b"/d"] == 1


@pytest.mark.parametrize("name", [b"Content-Digest", b"Repr-Digest"])
async def test_9530_content_with_another_digest_is_delivered_and_never_stored(
    edge: Edge, origin: ScriptedOrigin, name: bytes
) -> None:
    origin.gives(b"/bad", b"body", FRESH, digest_line(name, b"other"))
    assert (await edge.get(b"/bad")).body == b"body"
    await edge.get(b"/bad")
    assert origin.counts[b"/bad"] == 2


async def test_9530_malformed_digest_header_does_not_prevent_storing(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/odd", b"body", FRESH, b"Content-Digest: sha-256=nonsense, md5=:AAAA:")
    await edge.get(b"/odd")
    await edge.get(b"/odd")
    assert origin.counts[b"/odd"] == 1


async def test_9875_an_unsafe_request_invalidates_the_groups_that_its_response_names(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/one", b"1", FRESH, b'Cache-Groups: "cart", "all"')
    origin.gives(b"/two", b"2", FRESH, b'Cache-Groups: "all"', b"Vary: Accept-Language")
    origin.gives(b"/three", b"3", FRESH, b'Cache-Groups: "other"')
    origin.gives(b"/change", b"", b'Cache-Group-Invalidation: "all";reason=x')
    for target in (b"/one", b"/two", b"/three"):
        await edge.get(target)
    await edge.request(b"POST", b"/change")
    for target in (b"/one", b"/two", b"/three"):
        await edge.get(target)
    assert [origin.counts[target] for target in (b"/one", b"/two", b"/three")] == [2, 2, 1]


@pytest.mark.parametrize(
    ("method", "status"), [(b"GET", b"200 OK"), (b"POST", b"500 Internal Server Error")]
)
async def test_9875_3_safe_methods_and_errors_invalidate_no_group(
    edge: Edge, origin: ScriptedOrigin, method: bytes, status: bytes
) -> None:
    origin.gives(b"/kept", b"1", FRESH, b'Cache-Groups: "g"')
    await edge.get(b"/kept")

    @origin.on(b"/try")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"", b'Cache-Group-Invalidation: "g"', status=status)

    await edge.request(method, b"/try")
    await edge.get(b"/kept")
    assert origin.counts[b"/kept"] == 1


async def test_surrogate_control_rules_and_does_not_reach_the_client(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/s", b"s", b"Cache-Control: no-store", b"Surrogate-Control: max-age=60")
    first = await edge.get(b"/s")
    second = await edge.get(b"/s")
    assert origin.counts[b"/s"] == 1
    for reply in (first, second):
        assert reply.get(b"surrogate-control") is None
        assert reply.get(b"cache-control") == b"no-store"
    assert origin.requests[0].get(b"surrogate-capability") == b'NeuroCache="Surrogate/1.0"'


async def test_9209_an_error_of_ours_says_what_failed(edge: Edge, origin: ScriptedOrigin) -> None:
    await origin.stop()
    reply = await edge.get(b"/gone")
    assert reply.status == 502
    assert reply.get(b"proxy-status") == b"NeuroCache; error=connection_refused"


async def test_9209_a_loop_is_named(edge: Edge) -> None:
    reply = await edge.get(b"/", *[b"CDN-Loop: neurocache-1"] * 4)
    assert (reply.status, reply.get(b"proxy-status")) == (
        508,
        b"NeuroCache; error=proxy_loop_detected",
    )
