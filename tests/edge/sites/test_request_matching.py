"""Which path and which site a request reaches, tested against one node with several sites."""

from __future__ import annotations

import http.client
import itertools
import json
import ssl
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi import calls
from neuro.edge.sites.signed_urls import sign
from neuro.engine.settings import ObjectApiSettings
from tests.support.attack_target import Target, is_hit
from tests.support.node_process import DEADLINE_S, request, served
from tests.support.peer_cluster import run_cluster
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.engine.engine_driver import Response
    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import ScriptedOrigin

SECRET = b"0123456789abcdef0123456789abcdef"
# A pattern, and a path that it must match.
SPELLINGS = (
    ("/%7Eann/*", b"/~ann/a"),
    ("/~bob/*", b"/%7ebob/a"),
    ("/%63%61t/*", b"/cat/a"),
    ("/%D1%84/*", b"/%d1%84/a"),
    ("/x/*.%70ng", b"/x/a.png"),
)
PROTECTED = (*SPELLINGS, ("/a//b/*", b"/a/b/c"), ("/c%2Fd/*", b"/c/d/e"), ("/UP/*", b"/up/a"))
PATTERNS = str([pattern for pattern, _ in PROTECTED])
TEMPLATES = (
    ("/img*", "/public/$1"),
    ("/two/*-*", "/public/$1$2/x"),
    ("/file/*", "/get?name=$1"),
    ("/*", "/public/$1"),
)


def make_rules(table: str, rules: tuple[tuple[str, str], ...]) -> str:
    return "".join(f'[[site.{table}]]\npath = "{path}"\nto = "{to}"\n' for path, to in rules)


SITES = {
    "plain": "",
    "objects": "",
    "rewrite": make_rules("rewrite", TEMPLATES),
    "redirect": make_rules("redirect", TEMPLATES[:3]),
    "moved": make_rules("redirect", tuple((pattern, "/new/$1") for pattern, _ in SPELLINGS)),
    "signed": f'[site.signed]\npaths = {PATTERNS}\n[[site.signed.key]]\nid = "k"\nfile = "key"',
    "client": f'[[site.client]]\nuser_agents = ["bot"]\naction = "deny"\napplies_to = "all"\n'
    f"path = {PATTERNS}",
    "bypass": f'[[site.bypass]]\ncookies = ["session"]\npath = {PATTERNS}',
    "edited": '[[site.response_headers]]\npath = ["/up/*"]\nremove = ["Content-Type"]',
    "checked": "[site.cache]\ncheck_content_type = true",
    "ttl": '[[site.ttl]]\npath = ["/account/*"]\nttl = "1h"\nmode = "override"',
}


def echo_target(seen: RecordedRequest) -> None:
    """Respond with the received target as HTML, cacheable unless a TTL rule is under test."""
    ttl_s = 0 if seen.get(b"Host") == b"ttl.test" else 600
    head = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nCache-Control: max-age=%d\r\n" % ttl_s
    seen.send(head + b"Content-Length: %d\r\n\r\n" % len(seen.target) + seen.target)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    directory = tmp_path_factory.mktemp("paths")
    (directory / "key").write_bytes(SECRET)
    (directory / "key").chmod(0o600)
    with RecordingOrigin() as origin:
        origin.default = echo_target
        (directory / "sites.toml").write_text(
            "".join(
                f'[[site]]\nhosts = ["{name}.test"]\norigins = ["{origin.url}"]\n{rules}\n'
                for name, rules in SITES.items()
            )
        )
        words = ("--config", "sites.toml", "--no-cluster", "--trusted-proxies", "127.0.0.1")
        with served(directory, *words, "--set", "objects.hosts=objects.test") as running:
            yield Target(running, origin)


def get(node: Target, site: str, target: bytes, *lines: bytes) -> Response:
    return node.get(target, *lines, host=b"Host: %b.test\r\n" % site.encode())


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        (b"/../private/key", b"/public/private/key"),
        (b"/%2e%2E/private/key", b"/public/private/key"),
        (b"/x/.%2e/../y/./z?a=/../b", b"/public/y/z?a=/../b"),
        (b"/x/y/..", b"/public/x/"),
        (b"http://rewrite.test/../a", b"/public/a"),
    ],
)
def test_dot_segments_are_removed_before_a_rewrite(
    node: Target, target: bytes, expected: bytes
) -> None:
    assert get(node, "rewrite", target).body == expected


def test_paths_that_differ_in_dot_segments_share_one_object(node: Target) -> None:
    assert get(node, "plain", b"/shared/x/../a").body == b"/shared/a"
    assert is_hit(get(node, "plain", b"/shared/%2e/a"))


def test_the_engine_and_python_remove_the_same_dot_segments(node: Target) -> None:
    for segments in itertools.product((b"a", b"", b".", b"%2E.", b"..."), repeat=3):
        target = b"/" + b"/".join(segments) + b"?/.."
        assert get(node, "plain", target).body == calls.remove_dot_segments(target), target


@pytest.mark.parametrize("kind", ["urls", "prefixes"])
def test_explain_and_purge_remove_dot_segments(node: Target, kind: str) -> None:
    path = node.fresh_path("purged")
    get(node, "plain", path)
    url = "http://plain.test/x/.." + path.decode()
    headers = {**authorize(node), "Content-Type": "application/json"}

    def post(operation: str, document: object) -> Any:
        body = json.dumps(document).encode()
        status, _, text = request(node.node.admin, "POST", f"/api/v1/{operation}", body, headers)
        assert status == 200, text
        return json.loads(text)

    assert post("explain", {"url": url})["decision"]["cache_status"] == "HIT"
    post("purge", {kind: [url]})
    assert not is_hit(get(node, "plain", path))


@pytest.mark.parametrize("site", ["rewrite", "redirect"])
def test_a_capture_that_forms_a_parent_segment_gets_400(node: Target, site: str) -> None:
    with_prefix = (b"../a", b"..", b"%2e%2e/a", b"/..%2fa", b"/..%5Ca", b"/..\\a", b"/..;/a")
    encoded = (b"/%252e%252e/a", b"/x%2f..%2f..%2fa", b"/..%00/a", b"/..%20/a", b"/..%3b/a")
    targets = [b"/img" + rest for rest in (*with_prefix, *encoded)]
    before = len(node.origin.requests)
    for target in (*targets, b"/two/.-.", b"/two/%2-e.", b"/file/..%2fa"):
        for method in (b"GET", b"DELETE"):
            response = node.get(target, method=method, host=b"Host: %b.test\r\n" % site.encode())
            assert response.status == 400, target
    assert len(node.origin.requests) == before


def test_a_capture_cannot_add_a_query_parameter(node: Target) -> None:
    expected = b"/get?name=a%26admin%3D1&b=2"
    assert get(node, "rewrite", b"/file/a&admin=1?b=2").body == expected
    assert get(node, "redirect", b"/file/a&admin=1?b=2").get(b"Location") == expected


def test_ordinary_paths_reach_the_origin_unchanged(node: Target) -> None:
    for target in (
        *(b"/%D1%84%d0%be.png", b"/@scope%2fname", b"/projects/a%2Fb/compare/v1...v2", b"/a//b"),
        *(b"/a;v=1/b", b"/.well-known/a", b"/a../..b/...", b"/%7Ea/100%25", b"/a?next=../b"),
    ):
        for site, prefix in (("plain", b""), ("rewrite", b"/public")):
            assert get(node, site, target).body == prefix + target
            assert is_hit(get(node, site, target))


@pytest.mark.parametrize("path", [path for _, path in PROTECTED])
def test_a_cached_response_is_protected_however_the_pattern_is_spelled(
    node: Target, path: bytes
) -> None:
    assert get(node, "signed", sign(SECRET, "k", b"signed.test", path, 1 << 33)).status == 200
    assert get(node, "signed", path).status == 403
    assert get(node, "client", path).status == 200
    assert get(node, "client", path, b"User-Agent: bot").status == 403
    assert get(node, "bypass", path).status == 200
    assert not is_hit(get(node, "bypass", path, b"Cookie: session=1"))


@pytest.mark.parametrize("path", [b"//up/;/..%2fa", b"/x\\y/..%2fup/a", b"/x%5Cy%2f..%2fup/a"])
def test_rules_hold_if_the_origin_reads_backslash_and_semicolon_literally(
    node: Target, path: bytes
) -> None:
    """nginx resolves each of these paths to /up/a."""
    assert get(node, "signed", path).status == 403
    assert get(node, "client", path, b"User-Agent: bot").status == 403
    get(node, "bypass", path)
    assert not is_hit(get(node, "bypass", path, b"Cookie: session=1"))
    assert get(node, "edited", path).get(b"Content-Type") is None


def test_a_path_with_an_encoded_parent_segment_needs_a_signature(node: Target) -> None:
    """A server that splits at a backslash but keeps `;` resolves this path to /up/a."""
    assert get(node, "signed", b"/x\\..\\up/;/..%2fa").status == 403


def test_a_signature_for_a_prefix_does_not_reach_beyond_it(node: Target) -> None:
    for rest, status in ((b"x%2Fy", 200), (b"..%2fb/1", 403), (b"x%5Cy/..%2f..%2fb/1", 403)):
        target = sign(SECRET, "k", b"signed.test", b"/up/a/" + rest, 1 << 33, prefix=b"/up/a/")
        assert get(node, "signed", target).status == status, rest


@pytest.mark.parametrize("path", [path for _, path in SPELLINGS])
def test_a_redirect_matches_however_the_pattern_is_spelled(node: Target, path: bytes) -> None:
    assert get(node, "moved", path).get(b"Location") == b"/new/a"


def test_a_capture_keeps_the_escapes_of_the_client(node: Target) -> None:
    assert get(node, "moved", b"/%63at/a%2Fb%20c").get(b"Location") == b"/new/a%2Fb%20c"


@pytest.mark.parametrize("site", ["checked", "ttl"])
def test_html_under_a_static_file_name_is_not_stored(node: Target, site: str) -> None:
    for suffix in (b"css", b"json", b"txt", b"wasm", b"csv", b"%63ss", b"html"):
        responses = [get(node, site, b"/account/x." + suffix) for _ in range(2)]
        assert is_hit(responses[1]) == (suffix == b"html"), suffix


def test_the_object_api_responses_only_on_listed_hosts_and_hosts_without_a_site(
    node: Target,
) -> None:
    put = request(node.node.edge, "PUT", "/cache/a", b"object", authorize(node))
    assert put[0] == 201
    for _ in range(2):
        assert get(node, "plain", b"/cache/a").body == b"/cache/a"
        assert get(node, "objects", b"/cache/a").body == b"object"
        assert get(node, "unknown", b"/cache/a").body == b"object"
    assert is_hit(get(node, "plain", b"/cache/a"))
    assert get(node, "objects", b"/other").body == b"/other"


async def test_peers_share_a_site_path_below_cache(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/cache/a", b"page", b"Cache-Control: max-age=600")
    async with run_cluster(start_edge, origin.url, object_api=ObjectApiSettings()) as group:
        for member in group.members.values():
            assert (await member.edge.get(b"/cache/a")).body == b"page"
    assert [seen.target for seen in origin.requests] == [b"/cache/a"]


def authorize(node: Target) -> dict[str, str]:
    token = (node.node.log_file.parent / "data" / "token").read_text().strip()
    return {"Authorization": f"Bearer {token}"}


@pytest.mark.parametrize(
    "line", [b"X-Forwarded-Host: rewrite.test", b"Forwarded: host=rewrite.test"]
)
def test_a_forwarded_host_is_ignored_by_default(node: Target, line: bytes) -> None:
    path = node.fresh_path("forwarded")
    claims = (b"X-Forwarded-Prefix: /evil", b"X-Forwarded-Port: 666", b"X-Forwarded-Server: evil")
    assert get(node, "plain", path, line, *claims).body == path
    seen = b" ".join(value for _, value in node.origin.requests[-1].lines)
    assert not [word for word in (b"rewrite.test", b"evil", b" 666") if word in seen]


def test_an_unknown_host_gets_421_over_https_and_404_over_http(node: Target) -> None:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    edge = node.node.edge
    connection = http.client.HTTPSConnection(
        edge.host, edge.port, timeout=DEADLINE_S, context=context
    )
    try:
        connection.request("GET", "/", headers={"Host": "unknown.test"})
        assert connection.getresponse().status == 421
    finally:
        connection.close()
    assert get(node, "unknown", b"/").status == 404
