"""The engine's site table selects the same site and key as Python, and bypasses no rule."""

from __future__ import annotations

import os
import random
import threading
import time
from fnmatch import fnmatchcase
from itertools import combinations, product
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import unquote

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from neuro.abi.encoding import Encoded, encode
from neuro.config.sites.rules import BypassRule, CorsConfig, RewriteRule
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from neuro.edge.sites.host_routing import HostTable, encode_sites
from neuro.edge.sites.site_rules import SiteRules
from neuro.engine.cache.key import site_key, target_of
from neuro.engine.dry_run import dry_run
from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import IMPLICIT_VARY_GROUPS
from neuro.engine.internal_request_info import RequestInfo
from neuro.errors import InvalidArgument
from neuro.native import ANY_COOKIE
from tests.engine.engine_driver import HOST, WAIT_S, Client, EngineDriver
from tests.engine.http.caching_rules import ignores_all
from tests.support.edge import site_rules

if TYPE_CHECKING:
    from neuro.abi import records

LABEL = st.sampled_from(["a", "b", "c", "example", "org"])
NAMES = st.lists(LABEL, min_size=1, max_size=4).map(".".join)
HOSTS = st.one_of(NAMES, NAMES.map(lambda name: f"*.{name}"), st.just("*"), st.just("[::1]"))
PARAMETER = st.sampled_from(["a", "b", "utm_x", "utm_", "ab", "", "%61", "a;b"])
PARTS = st.lists(
    st.builds(
        lambda name, value: name + value, PARAMETER, st.sampled_from(["", "=", "=1", "=b=2"])
    ),
    max_size=8,
)
PATTERNS = st.lists(st.sampled_from(["a", "b", "utm_*", "ab", "*"]), max_size=3, unique=True)


def make_site(*, hosts: tuple[str, ...] = ("*",), **settings: Any) -> SiteConfig:
    """Return a site that ignores the cookie `a`."""
    return site_rules(*hosts, key=KeyConfig(ignored_cookies=("a",)), **settings)


def table(**settings: Any) -> bytes:
    return encode_sites([SiteRules(make_site(**settings))])


def set_sites(driver: EngineDriver, encoded: bytes) -> None:
    """Pass any bytes as the site table."""
    driver.engine.set_sites(cast("Encoded[records.SiteTable]", encoded))


def install(driver: EngineDriver, encoded: bytes) -> None:
    """Activate a table much faster than a reload. Its sites are not open, so they serve only hits."""
    set_sites(driver, encoded)
    deadline = time.monotonic() + WAIT_S
    while not driver.engine.are_sites_settled():
        assert time.monotonic() < deadline
        os.sched_yield()


def normalize_query(key: KeyConfig, target: str) -> str:
    """Reference implementation of the query rules."""
    path, mark, query = target.partition("?")
    if not mark or key == KeyConfig():
        return target

    def keeps(name: str) -> bool:
        is_allowed = any(fnmatchcase(name, pattern) for pattern in key.query_allow or "*")
        return is_allowed and not any(fnmatchcase(name, pattern) for pattern in key.query_deny)

    kept = [part for part in query.split("&") if part and keeps(unquote(part.partition("=")[0]))]
    if key.query_sort:
        kept.sort(key=lambda part: unquote(part.partition("=")[0]))
    return f"{path}?{'&'.join(kept)}" if kept and key.query == "all" else path


@st.composite
def site_lists(draw: st.DrawFn) -> list[SiteRules]:
    hosts = draw(st.lists(HOSTS, min_size=1, max_size=6, unique=True))
    sites = []
    for host in hosts:
        key = KeyConfig(
            query=draw(st.sampled_from(["all", "all", "none"])),
            query_allow=tuple(draw(PATTERNS)),
            query_deny=tuple(draw(PATTERNS)),
            query_sort=draw(st.booleans()),
        )
        config = SiteConfig(hosts=(host,), origins=(OriginEntry("http://o"),), key=key)
        sites.append(SiteRules(config))
    return sites


@pytest.mark.slow
def test_site_and_key_match_the_python_reference() -> None:
    with EngineDriver() as driver:
        client = driver.client()

        @settings(max_examples=60, deadline=None, suppress_health_check=list(HealthCheck))
        @given(site_lists(), st.lists(st.tuples(HOSTS, PARTS), min_size=1, max_size=5))
        def check(sites: list[SiteRules], requested: list[tuple[str, list[str]]]) -> None:
            install(driver, encode_sites(sites))
            hosts = HostTable((host, site) for site in sites for host in site.hosts)
            for name, parts in requested:
                host = name.replace("*.", "x.").replace("*", "other")
                target = "/p" + ("?" + "&".join(parts) if parts else "")
                site = hosts.find(host.encode())
                wanted = normalize_query(site.config.key if site else KeyConfig(), target).encode()
                key = site_key(host.encode(), wanted)
                assert target_of(key) == wanted
                driver.put(key=key, body=key)
                client.send(f"GET {target} HTTP/1.1\r\nHost: {host}:80\r\n\r\n".encode())
                response = client.read_response()
                assert response.body == key if site else response.status == 404

        check()


ORDINARY_ACCEPTS = [
    *("", ",", "*/*", "text/html", "text/html, application/xml;q=0.9, */*;q=0.8"),
    *("application/font-woff;q=1, */*", "text/html,application/signed-exchange;v=b3 ; q=0.7"),
    "*, */*;q=0.1",
]
SPECIAL_ACCEPTS = [
    *("TEXT/HTML;Q=.2", "image/png", "application/json", "text/html;q=0, */*", "*/*;q=0.0"),
    *("*/*;v=1", ";q=1", "application/xml, text/html", "text/html;q=0.1, application/xml"),
    *("text/css;x=1 , * ; q=1", "application/signed-exchange;v=b3;q=0.7,text/*", "x"),
    *("image/png, text/html", "image/application/json, */*", "*/*;q=0.1, image/png"),
    *("*/*;q=0.1", "*/*;q=1.0.1", "*/*;;q=1", "Image/HEIC;q=.1,*", "text/css"),
]
IMPLICIT_VARY: list[tuple[str, str, str | None]] = [
    *(("Accept", value, None) for value in ORDINARY_ACCEPTS),
    *(("Accept", value, "accept") for value in SPECIAL_ACCEPTS),
    *(("X-Requested-With", value, None) for value in ("", "com.example.app")),
    *(
        ("X-Requested-With", value, "x-requested-with")
        for value in ("XMLHttpRequest", "a.xmlHttpRequest", "app", "a.b c")
    ),
    *((name, "prefetch", "sec-purpose") for name in ("Sec-Purpose", "X-Moz", "Purpose")),
    ("X-Purpose", "preview", "sec-purpose"),
    ("Content-Type", "application/json", "content-type"),
    ("X-Other", "application/json", None),
]
"""Request headers, each with the group of `IMPLICIT_VARY_GROUPS` that gives it a separate key."""


@pytest.mark.parametrize(
    "ignored", ["x-other", "sec-*", *(name.decode() for name in IMPLICIT_VARY_GROUPS)]
)
def test_implicit_vary_selects_a_separate_key_unless_its_header_is_ignored(ignored: str) -> None:
    with EngineDriver(sites=[site_rules(key=KeyConfig(ignored_headers=(ignored,)))]) as driver:
        for (name, value, group), method in product(IMPLICIT_VARY, (b"GET", b"HEAD", b"OPTIONS")):
            request = RequestInfo(
                method=method, target=b"/a", authority=b"a", key=b"", client_address="::1"
            )
            headers = Headers([(name.encode(), value.encode())])
            key = dry_run(driver.engine, request, headers).request.key
            varies = group is not None and not fnmatchcase(group, ignored) and method != b"OPTIONS"
            assert key == site_key(b"a", b"/a", has_implicit_vary=varies), (name, value)
            assert target_of(key) == b"/a"


def test_too_many_parameters_stay_as_they_came() -> None:
    key = KeyConfig(query_sort=True)
    with EngineDriver(sites=[site_rules(key=key)]) as driver:
        client = driver.client()
        for count in (128, 129):
            target = "/?" + "&".join(f"p{count - index:03}" for index in range(count))
            driver.put(target if count == 129 else normalize_query(key, target))
            client.get(target)
            assert client.read_response().body == b"hello"


@pytest.mark.parametrize(
    ("site", "lines", "is_hit"),
    [
        (make_site(), (), True),
        (make_site(hosts=(HOST,)), (), True),
        (make_site(hosts=("*.test",)), (), True),
        (make_site(hosts=("other.test",)), (), False),
        (make_site(hosts=(f"*.{HOST}",)), (), False),
        (make_site(bypass=(BypassRule(),)), (), False),
        (make_site(bypass=(BypassRule(cookies=("a",)),)), (), True),
        (make_site(bypass=(BypassRule(cookies=("a",)),)), ("Cookie: a=1",), False),
        (make_site(bypass=(BypassRule(cookies=("a",)),)), ("Cookie: _ga=1",), True),
        (make_site(cors=CorsConfig(origins=("https://a",))), ("Origin: https://a",), True),
        (make_site(bypass=(BypassRule(path=("/a*",)),)), (), False),
        (make_site(bypass=(BypassRule(path=("/b*", "*.css")),)), (), True),
    ],
)
def test_a_stored_response_is_served_only_if_its_site_and_rules_allow_it(
    site: SiteConfig, lines: tuple[str, ...], is_hit: bool
) -> None:
    with EngineDriver(sites=[site]) as driver:
        driver.put("/a")
        client = driver.client()
        client.get("/a", *lines)
        response = client.read_response()
        assert (response.body == b"hello") is is_hit
        if not is_hit:
            assert response.status == (200 if site.bypass else 404)


COOKIE_NAMES = st.sampled_from(
    [
        "_ga",
        "_ga_1",
        "_gaa",
        "_gat",
        "_hjSession",
        "_g",
        "CookieConsent",
        "a",
        "ab",
        "abc",
        "b",
        "z",
        "",
    ]
)
COOKIE_VALUES = st.sampled_from(
    ["", "=", "=1", "=a=b", "=a,b", "=a,b=c", "=a b=c", '="a"', '="a"=', "=\\="]
)
COOKIES = st.lists(st.tuples(COOKIE_NAMES, COOKIE_VALUES), max_size=4)


def test_session_cookie_detection_matches_python() -> None:
    patterns = ["a", "ab*", "abc", "*", "_g*"]
    lists = [names for count in range(3) for names in combinations(patterns, count)]
    sites = [
        site_rules(f"{number}.test", key=KeyConfig(ignored_cookies=names))
        for number, names in enumerate(lists)
    ]
    with EngineDriver(sites=sites) as driver:
        client = driver.client()

        @settings(max_examples=150, deadline=None, suppress_health_check=list(HealthCheck))
        @given(
            st.sampled_from([SiteRules(site) for site in sites]),
            st.lists(COOKIES, max_size=2),
            st.sampled_from([";", "; ", " ;\t"]),
        )
        def check(rules: SiteRules, lines: list[list[tuple[str, str]]], separator: str) -> None:
            sent = [separator.join(name + value for name, value in line) for line in lines]
            requested = Headers((b"Cookie", line.encode()) for line in sent)
            is_anonymous = ignores_all(rules.ignored_cookies, requested)
            host = rules.hosts[0].encode()
            for path, flags, is_hit in ((b"/open", ANY_COOKIE, True), (b"/a", 0, is_anonymous)):
                driver.put(key=site_key(host, path), flags=flags)
                head = b"GET %b HTTP/1.1\r\nHost: %b\r\n" % (path, host)
                client.send(head + requested.to_bytes() + b"\r\n")
                assert client.read_response().body == (b"hello" if is_hit else b"origin: /a")

        check()


def test_a_bypass_covers_every_spelling_of_its_path() -> None:
    with EngineDriver(sites=[make_site(bypass=(BypassRule(path=("/private/*",)),))]) as driver:
        client = driver.client()
        for path in (
            *("/%70rivate/a", "//private/a", "/x/..%2fa"),
            *("/.%2fprivate/a", "/private;b/a", "/Private\\a"),
        ):
            driver.put(path)
            client.get(path)
            assert client.read_response().body == b"origin: " + path.encode()


def test_x_cache_stands_alongside_cache_status_and_not_on_objects() -> None:
    with EngineDriver() as driver:
        driver.put("/a")
        driver.put(key=b"cache:/cache/a")
        driver.reload(make_site(x_cache=True, bypass=(BypassRule(),)))
        client = driver.client()
        client.get("/cache/a")
        assert client.read_response().get(b"X-Cache") is None
        driver.reload(make_site(x_cache=True))
        client.get("/a")
        assert client.read_response().get(b"X-Cache") == b"HIT"


def test_a_malformed_table_is_rejected_and_the_old_one_stays() -> None:
    good = table(hosts=("a.test", "*"), x_cache=True, bypass=(BypassRule(path=("/x",)),))
    seed = random.Random(7)
    with EngineDriver() as driver:
        driver.put("/a")
        install(driver, good)
        for cut in range(1, len(good)):
            with pytest.raises(InvalidArgument):
                set_sites(driver, good[:cut])
        for bad in (
            good + b"\0",
            table(hosts=("a", "a")),
            table(hosts=("*", "*")),
            table(hosts=("",)),
            encode((1, 0, 0)),
            b"\x96\x00\xdd\x40\x00\x00\x00",  # It announces 2^30 trusted networks.
        ):
            with pytest.raises(InvalidArgument):
                set_sites(driver, bad)
        for _ in range(2_000):
            noise = bytearray(good)
            for _ in range(seed.randint(1, 4)):
                noise[seed.randrange(len(noise))] = seed.randrange(256)
            try:
                set_sites(driver, bytes(noise))
            except InvalidArgument:
                continue
            install(driver, good)
        client = driver.client()
        client.get("/a")
        assert client.read_response().get(b"X-Cache") == b"HIT"


@pytest.mark.slow
def test_tables_change_under_load_without_a_wrong_response() -> None:
    """During table swaps, hits must return their own host's body."""
    stop = threading.Event()
    failures: list[str] = []

    def hammer(port: int, host: str, body: bytes) -> None:
        client = Client(port)
        try:
            while not stop.is_set():
                client.send(f"GET /a HTTP/1.1\r\nHost: {host}\r\n\r\n".encode() * 8)
                for _ in range(8):
                    response = client.read_response()
                    if response.status != 200 or response.body != body:
                        failures.append(f"{host}: {response.status} {response.body!r}")
        finally:
            client.close()

    with EngineDriver(thread_count=2) as driver:
        threads = []
        for host in ("a.test", "b.test"):
            driver.put(key=f"http://{host}/a".encode(), body=host.encode())
            arguments = (driver.engine.port, host, host.encode())
            threads.append(threading.Thread(target=hammer, args=arguments))
        for thread in threads:
            thread.start()
        for index in range(300):
            install(driver, table(hosts=("a.test", "*.test") if index % 2 else ("*",)))
        stop.set()
        for thread in threads:
            thread.join()
        driver.assert_not_forwarded()
    assert failures == []


@pytest.mark.slow
def test_idle_threads_pick_up_every_table() -> None:
    with EngineDriver(thread_count=2) as driver:
        for index in range(5_000):  # A lost wakeup used to appear within a few thousand iterations.
            install(driver, table(hosts=("a.test",) if index % 2 else ("*",)))


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(
    st.text("ab/*", min_size=1, max_size=8).filter(lambda text: text.count("*") < 5),
    st.text("ab/", max_size=10).map(lambda text: "/" + text),
)
def test_patterns_match_like_a_regular_expression(pattern: str, path: str) -> None:
    import re

    def merge_slashes(text: str) -> str:
        return re.sub("/+", "/", text)

    expression = re.compile(".*".join(map(re.escape, pattern.split("*"))))
    as_sent = expression.fullmatch(path)
    expected = as_sent or expression.fullmatch(merge_slashes(path))
    references = "|".join(f"${number + 1}" for number in range(pattern.count("*")))
    rule = RewriteRule(path=pattern, to=f"/x{references}")
    table = SiteRules(SiteConfig(hosts=("*",), rewrite=(rule,))).table
    request = RequestInfo(
        method=b"GET", target=path.encode(), authority=b"a", key=b"", client_address=""
    )
    rewritten = table.evaluate(request, ()).rewritten.decode()
    assert bool(rewritten) == (expected is not None)
    if rewritten and references:
        first, *pieces = pattern.split("*")
        stars = rewritten.removeprefix("/x").split("|")
        joined = first + "".join(map("".join, zip(stars, pieces, strict=True)))
        assert joined == path if as_sent else merge_slashes(joined) == merge_slashes(path)
