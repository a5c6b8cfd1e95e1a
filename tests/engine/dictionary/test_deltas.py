"""Dictionary compression (RFC 9842) on one node, as clients see it."""

from __future__ import annotations

import base64
import contextlib
import gzip
import http.client
import itertools
import random
import socket
import threading
import time
from collections.abc import Iterator

import brotli
import pytest

from tests.applications.differential.client import PROTOCOLS, Client
from tests.applications.differential.messages import Request, offer_dictionary
from tests.engine.dictionary.dictionary_site import (
    BROWSER,
    FRESH,
    HTML,
    SCRIPT,
    STAFF_ADDRESS,
    Site,
    make_body,
    run_site,
)
from tests.support.node_process import wait_until
from tests.support.recording_origin import RecordedRequest, build_response

SLOT_COUNT = 16


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with run_site(
        tmp_path_factory.mktemp("dictionary"), 1, requests_in_flight_max=SLOT_COUNT
    ) as running:
        yield running


@pytest.fixture(scope="module")
def public(site: Site) -> bytes:
    """The body of `/public.js`, which is a dictionary for all clients."""
    return site.add_dictionary("/public.js")


@pytest.mark.parametrize("size_bytes", [20_000, 1_100_000])
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_new_bundle_is_a_delta_from_its_first_request(
    site: Site, protocol: str, size_bytes: int
) -> None:
    stem = f"/caf%C3/app-{protocol[-1]}.{size_bytes}"
    old = site.add_dictionary(f"{stem}.0.js", size_bytes=size_bytes, client="127.0.0.2")
    new = site.publish(f"{stem}.1.js", FRESH, SCRIPT, b'ETag: "1"', size_bytes=size_bytes)
    created = site.node.read_metric("deltas_created_total")
    with contextlib.closing(Client(f"https://{site.node.edge}", protocol, 60)) as client:
        url = f"{stem}.0.js"  # HTTPS is another origin, with its own dictionaries.
        offer = BROWSER | offer_dictionary(old)
        wait_until(lambda: client.send(Request("GET", url, offer)).coding == "dcz", "a dictionary")
        # On a slow host, a fill may take longer than its first client waits for it.
        started_s = time.monotonic()
        for status in ("fwd=uri-miss", "hit"):
            response = client.send(Request("GET", f"{stem}.1.js", offer))
            response.dictionary = old
            if status != "hit" and response.body == new and time.monotonic() - started_s > 0.9:
                continue
            assert (response.coding, response.body) == ("dcz", new)
            assert len(response.encoded_body) < size_bytes // 100
            assert status in response.headers["cache-status"]
            assert response.vary == {"accept-encoding", "available-dictionary", "origin"}
            assert response.headers["etag"] == 'W/"1+nc"'
            assert response.headers["use-as-dictionary"].startswith('match="/caf%C3/app-*.js"')
    assert site.node.read_metric("deltas_created_total") == created + 2


@pytest.mark.parametrize("coding", ["gzip", "br"])
def test_purged_version_from_a_compressing_origin_remains_a_dictionary(
    site: Site, coding: str
) -> None:
    path, compress = f"/{coding}.js", {"gzip": gzip.compress, "br": brotli.compress}[coding]
    lines = FRESH, SCRIPT, b"Content-Encoding: " + coding.encode()
    old, new = make_body(f"old {coding}"), make_body(f"new {coding}")
    site.origin.responses[path.encode()] = build_response(compress(old), *lines)
    wait_until(lambda: site.get(path, old).coding == "dcz", "a dictionary")
    site.origin.responses[path.encode()] = build_response(compress(new), *lines)
    site.cluster.purge(is_soft=False)
    before = site.node.read_metric("delta_saved_bytes_total")
    response = site.get(path, old)
    assert (response.coding, response.body) == ("dcz", new)
    saved_bytes = site.node.read_metric("delta_saved_bytes_total") - before
    assert saved_bytes == len(compress(new)) - len(response.encoded_body)


def test_first_page_becomes_a_dictionary_that_browsers_cannot_reuse(site: Site) -> None:
    first, second = (site.publish(f"/blog/{name}", HTML, b'ETag: "1"') for name in "ab")
    for _ in ("miss", "hit"):
        headers = site.get("/blog/a", sec_fetch_dest="document").headers
        assert headers["use-as-dictionary"] == 'match="/*", match-dest=("document")'
        assert headers["cache-control"].startswith("private, max-age=")
        assert (headers["vary"], headers.get("etag")) == ("*", None)
    site.add_dictionary("/blog.js")
    site.get("/blog/b", sec_purpose="prefetch")
    delta = site.get("/blog/b", first, sec_fetch_dest="document", sec_purpose="prefetch")
    assert (delta.coding, delta.body) == ("dcz", second)
    for response in (
        site.get("/blog/b", first, sec_fetch_dest="document"),
        site.get("/blog/b", sec_fetch_dest="document", sec_purpose="prefetch"),
        site.get("/blog/b", sec_fetch_dest="document", service_worker_navigation_preload="true"),
        site.get("/blog/b", sec_fetch_dest="empty"),
        site.get("/blog/b", sec_fetch_dest="document", sec_fetch_site="same-origin"),
        site.get("/blog/b", sec_fetch_dest="document", via="1.1 varnish"),
    ):
        assert not {"use-as-dictionary", "cache-control"} & response.headers.keys()


def test_fresh_page_keeps_its_caching_headers(site: Site, public: bytes) -> None:
    site.publish("/fresh", FRESH, HTML, b'ETag: "1"')
    headers = site.get("/fresh", sec_fetch_dest="document").headers
    assert "use-as-dictionary" in headers
    assert headers["cache-control"] == "max-age=600"
    confirmed = site.get("/fresh", public, if_none_match=headers["etag"])
    assert (confirmed.status, confirmed.coding) == (304, "")
    assert "available-dictionary" in confirmed.vary


@pytest.mark.parametrize(
    "headers",
    [
        *({"available-dictionary": v} for v in ("", ":", ":YQ==:", f":{'!' * 43}=:", "A" * 4_000)),
        offer_dictionary(b"unknown"),
        offer_dictionary(b"unknown") | {"dictionary-id": '"/../%ff?"'},
        {"accept-encoding": "gzip, zstd"},
        {"accept-encoding": "gzip, zstd, dcz;q=0"},
        {"cdn-loop": "another-cdn"},
    ],
)
def test_unusable_offer_gets_the_normal_hit(
    site: Site, public: bytes, headers: dict[str, str]
) -> None:
    site.get("/public.js")
    response = site.get("/public.js", public, node=1, **headers)
    assert (response.coding, response.body) == ("zstd", public)
    assert "hit" in response.headers["cache-status"]


def test_range_is_not_a_delta(site: Site, public: bytes) -> None:
    assert site.get("/public.js", public, range="bytes=5-9").encoded_body == public[5:10]


@pytest.mark.parametrize(
    ("initiator", "mode", "origin", "coding"),
    [
        ("same-origin", "no-cors", "null", "dcz"),
        ("cross-site", "navigate", "null", "dcz"),
        ("cross-site", "cors", "https://app.test", "dcz"),
        ("cross-site", "cors", "https://evil.test", "zstd"),
        ("cross-site", "no-cors", "https://app.test", "zstd"),
        ("same-site", "no-cors", "null", "zstd"),
    ],
)
def test_other_origin_gets_a_delta_only_if_it_may_read_the_response(
    site: Site, public: bytes, initiator: str, mode: str, origin: str, coding: str
) -> None:
    """RFC 9842 section 9.3.3."""
    got = site.get(
        "/public.js", public, sec_fetch_site=initiator, sec_fetch_mode=mode, origin=origin
    )
    assert got.coding == coding


@pytest.mark.parametrize(
    ("path", "lines", "headers"),
    [
        ("/private", [b"Cache-Control: private, max-age=600"], {}),
        ("/checked", [b"Cache-Control: no-cache", b'ETag: "1"'], {}),
        ("/unchanged", [FRESH + b", no-transform"], {}),
        ("/personal", [FRESH, b"Vary: Cookie"], {"cookie": "session=alice"}),
        ("/tenant", [FRESH, b"Vary: X-Api-Key"], {"x-api-key": "secret"}),
        ("/authorized", [FRESH, b"Vary: Authorization"], {"authorization": "Bearer 1"}),
        ("/shared/7f3a9c0e1b2d4f67a8b9c0d1", [FRESH], {}),
        ("/password/page", [FRESH], {}),
        ("/sso/page", [FRESH], {}),
        ("/account/page", [FRESH], {}),
    ],
)
def test_private_response_is_neither_dictionary_nor_delta(
    site: Site, public: bytes, path: str, lines: list[bytes], headers: dict[str, str]
) -> None:
    if path.startswith("/password/"):
        password = site.cluster.file.with_name("password").read_bytes().strip()
        headers = {"authorization": f"Basic {base64.b64encode(password).decode()}"}
    secret = site.publish(path, HTML, *lines)
    for dictionary in (b"", b"", public):
        response = site.get(path, dictionary, node=1, sec_fetch_dest="document", **headers)
        assert response.body == secret
        assert response.coding != "dcz"
        assert "use-as-dictionary" not in response.headers
    site.get("/public.js", secret, node=1, dictionary_id=f'"{path}"', **headers)
    site.add_dictionary(f"/after{path}.js")
    assert site.get("/public.js", secret).coding == "zstd"


def test_dictionary_serves_only_clients_that_may_read_it(site: Site, public: bytes) -> None:
    staff = site.add_dictionary("/staff/app.js", client=STAFF_ADDRESS)
    members = site.add_dictionary("/members/app.js")
    assert site.get("/public.js", staff, client=STAFF_ADDRESS).coding == "dcz"
    assert site.get("/public.js", staff).coding == "zstd"
    assert site.get("/staff/app.js", staff).status == 403
    assert site.get("/public.js", members).coding == "dcz"
    assert site.get("/public.js", members, cookie="guest=1").coding == "zstd"
    assert site.get("/public.js", public, cookie="guest=1").coding == "dcz"
    assert site.get("/public.js", members, host="other.test").coding == "zstd"


@pytest.mark.parametrize("vary", ["Accept-Encoding", "Available-Dictionary"])
def test_deltas_of_the_origin_are_cached_for_each_dictionary(site: Site, vary: str) -> None:
    def respond(request: RecordedRequest) -> None:
        lines = FRESH, SCRIPT, b"Vary: " + vary.encode(), b'Use-As-Dictionary: match="/own"'
        if b"dcz" in (request.get(b"accept-encoding") or b""):
            body = request.get(b"available-dictionary") or b""
            request.respond(body, *lines, b"Content-Encoding: dcz")
        else:
            request.respond(make_body("own"), *lines)

    site.origin.responses[b"/own"] = respond
    for dictionary in (b"a", b"b", b"", b"a", b"b", b""):
        response = site.get(f"/own?{vary}", dictionary)
        assert response.headers["use-as-dictionary"] == 'match="/own"'
        assert response.coding == ("dcz" if dictionary else "zstd")
        assert (
            not dictionary
            or response.encoded_body.decode() in offer_dictionary(dictionary).values()
        )
    assert site.origin.request_counts[f"/own?{vary}"] == 3


def test_truncated_bundle_does_not_become_a_complete_delta(site: Site, public: bytes) -> None:
    def respond(request: RecordedRequest) -> None:
        request.send(build_response(make_body("cut", 1_000_000), FRESH, SCRIPT)[:-100])
        raise ConnectionAbortedError

    site.origin.responses[b"/cut.js"] = respond
    with pytest.raises((http.client.IncompleteRead, ConnectionError)):
        site.get("/cut.js", public)


def test_slow_bundle_starts_without_its_delta(site: Site, public: bytes) -> None:
    has_head = threading.Event()

    def respond(request: RecordedRequest) -> None:
        request.send(build_response(make_body("slow"), FRESH, SCRIPT)[:-100])
        has_head.wait()

    site.origin.responses[b"/slow.js"] = respond
    with contextlib.closing(http.client.HTTPConnection(str(site.node.edge), timeout=20)) as client:
        client.request("GET", "/slow.js", headers=BROWSER | offer_dictionary(public))
        assert client.getresponse().headers["content-encoding"] == "zstd"
    has_head.set()


def test_hit_that_waits_for_its_delta_is_not_limited_as_a_miss(site: Site, public: bytes) -> None:
    site.publish("/limited.js")
    assert [site.get(f"/limited.js{query}").status for query in ("", "?2")] == [200, 429]
    assert site.get("/limited.js", public).coding == "dcz"


def test_hit_without_a_delta_is_served_while_misses_are_shed(site: Site, public: bytes) -> None:
    def respond(request: RecordedRequest) -> None:
        site.origin.hold()
        request.respond(b"")

    body = site.add_dictionary("/cached.js")
    site.origin.responses[b"/hung"] = respond
    with contextlib.ExitStack() as stack:
        stack.callback(site.origin.gate.set)
        numbers = itertools.count()

        def is_shed_after_another_miss() -> bool:
            hung = stack.enter_context(socket.create_connection(("127.0.0.1", site.node.edge.port)))
            hung.sendall(b"GET /hung?%d HTTP/1.1\r\nHost: site.test\r\n\r\n" % next(numbers))
            return site.get("/uncached").status == 503

        wait_until(is_shed_after_another_miss, "all slots in use")
        assert site.get("/cached.js", public).body == body
        wait_until(lambda: site.get("/cached.js", public).coding == "dcz", "a delta")
    wait_until(lambda: site.node.read_metric("requests_in_flight") == 0, "free slots")


@pytest.mark.slow
def test_arbitrary_pairs_use_only_their_clients_budget(site: Site, public: bytes) -> None:
    size_bytes, paths = 1_000_000, [f"/pair{number}.js" for number in range(10)]
    bodies = [site.add_dictionary(p, size_bytes=size_bytes, client="127.0.0.3") for p in paths]
    pairs = [(a, b) for a in range(10) for b in range(10) if a != b]
    random.Random(0).shuffle(pairs)
    declined = site.node.read_metric("deltas_declined_total")
    delta_count, started_s = 0, time.monotonic()
    for target, dictionary in pairs:
        response = site.get(paths[target], bodies[dictionary], client="127.0.0.4")
        assert response.body == bodies[target]
        delta_count += response.coding == "dcz"
    allowed_bytes = 32e6 + 2e6 * (time.monotonic() - started_s)
    assert (delta_count - 1) * 2 * size_bytes <= allowed_bytes
    assert site.node.read_metric("deltas_declined_total") == declined + len(pairs) - delta_count
    assert {site.origin.request_counts[path] for path in paths} == {1}
    site.publish("/unaffected.js")
    # Two addresses, because one may share its bucket with the attacker.
    assert "dcz" in {
        site.get("/unaffected.js", public, client=f"127.0.0.{n}").coding for n in (5, 6)
    }
