"""A `*` in a setting or a purge either matches as a wildcard or is rejected."""

from __future__ import annotations

import re
from typing import Any

import pytest

from neuro.engine.cache.purge_rule import PurgeInvalid
from neuro.engine.http.headers import Headers
from neuro.features.purge.request_parser import parse_method, parse_selectors
from tests.support.edge import StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site

FRESH = b"Cache-Control: max-age=600"


def echo(origin: ScriptedOrigin, name: bytes, *lines: bytes) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(name) or b"none", *lines)


@pytest.mark.parametrize("pattern", ["cart_*", "*_id", "c*t_*", "*", "cart.*"])
async def test_key_cookie_pattern_separates_clients(
    start_edge: StartEdge, origin: ScriptedOrigin, pattern: str
) -> None:
    echo(origin, b"cookie", FRESH)
    cookies = (b"cart_id=1", b"cart_id=2", b"cart_b_id=1", b"cart_id=1; cart_b_id=1")
    rules = read_site(f'key.cookies = ["{pattern}"]')
    async with start_edge(origin.url, rules=rules) as edge:
        for cookie in cookies * 2:
            assert (await edge.get(b"/", b"Cookie: " + cookie)).body == cookie
        assert (await edge.get(b"/")).body == b"none"
    assert origin.counts[b"/"] == len(cookies) + 1


@pytest.mark.parametrize(
    ("rule", "line"),
    [
        ('cookies = ["*_session"]', b"Cookie: shop_session=1"),
        ('cookies = ["wp_*_in"]', b"Cookie: a=1; wp_logged_in=1"),
        ('headers = ["X-Auth-*"]', b"x-auth-token: 1"),
    ],
)
async def test_bypass_pattern_skips_a_cached_response(
    start_edge: StartEdge, origin: ScriptedOrigin, rule: str, line: bytes
) -> None:
    origin.gives(b"/", b"page", FRESH)
    async with start_edge(origin.url, rules=read_site(f"[[site.bypass]]\n{rule}")) as edge:
        await edge.get(b"/")
        assert b"detail=rule" in (await edge.get(b"/", line)).cache_status
        assert b"hit" in (await edge.get(b"/", b"Cookie: other=1")).cache_status


async def test_ignored_cookie_and_header_patterns_keep_responses_shared(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/", b"page", b"Content-Type: text/html")
    rules = read_site('key = { ignored_cookies = ["*_ab*x"], ignored_headers = ["X-*-Id"] }')
    options = {"rules": rules, "default_ttl_s": 600}
    async with start_edge(origin.url, **options) as edge:
        for _ in range(2):  # The second request waits until the copy is stored.
            await edge.get(b"/", b"Cookie: shop_ab_x=1", b"X-Install-Id: 1")
        assert b"hit" in (await edge.get(b"/", b"Cookie: _abx=2")).cache_status
        for name in (b"shop_AB_x", b"shop_ab_xy", b"session"):
            assert b"hit" not in (await edge.get(b"/", b"Cookie: %b=1" % name)).cache_status


@pytest.mark.parametrize("pattern", ["X-Internal-*", "*-user", "X-Internal-.*", "*"])
async def test_request_header_pattern_is_removed(
    start_edge: StartEdge, origin: ScriptedOrigin, pattern: str
) -> None:
    echo(origin, b"x-internal-user", FRESH, b"Vary: X-Internal-User")
    rules = read_site(f'[[site.request_headers]]\nremove = ["{pattern}"]')
    async with start_edge(origin.url, rules=rules) as edge:
        for user in (b"admin", b"root"):
            assert (await edge.get(b"/", b"X-Internal-User: " + user)).body == b"none"
        assert origin.counts[b"/"] == 1
        assert (await edge.request(b"POST", b"/", b"X-Internal-User: admin")).body == b"none"
    assert all(request.get(b"host") for request in origin.requests)


async def test_response_header_pattern_is_removed(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/", b"page", FRESH, b"X-Amz-Id: 1", b"X-Kept: 1")
    rules = read_site('[[site.response_headers]]\nremove = ["x-amz-*"]')
    async with start_edge(origin.url, rules=rules) as edge:
        for _ in range(2):
            response = await edge.get(b"/")
            assert (response.get(b"x-amz-id"), response.get(b"x-kept")) == (None, b"1")


async def test_user_agent_pattern_matches(start_edge: StartEdge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/", b"page", FRESH)
    rules = read_site('[[site.client]]\nuser_agents = ["*GPT*bot"]')
    async with start_edge(origin.url, rules=rules) as edge:
        assert (await edge.get(b"/", b"User-Agent: Firefox")).status == 200
        assert (await edge.get(b"/", b"User-Agent: Mozilla/5.0 (GPTBot/1.2)")).status == 403


async def test_cors_patterns_are_expanded_in_a_preflight(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    rules = read_site(
        '[site.cors]\norigins = ["https://a.test"]\ncredentials = true\n'
        'methods = ["*"]\nheaders = ["Content-Type", "X-App-*"]'
    )
    async with start_edge(origin.url, rules=rules) as edge:
        response = await edge.request(
            b"OPTIONS",
            b"/",
            b"Origin: https://a.test",
            b"Access-Control-Request-Method: PUT",
            b"Access-Control-Request-Headers: x-app-id,x-other",
        )
    assert response.get(b"access-control-allow-methods") == b"PUT"
    assert response.get(b"access-control-allow-headers") == b"Content-Type, x-app-id"


@pytest.mark.parametrize(
    ("text", "key"),
    [
        ('key.headers = ["X-Tenant-*"]', "key.headers"),
        ('key.cookies = ["^cart"]', "key.cookies"),
        ('key.ignored_cookies = ["ab_.*"]', "key.ignored_cookies"),
        ('key.query_deny = ["utm_.*"]', "key.query_deny"),
        ('key.query_allow = ["a|b"]', "key.query_allow"),
        ('bypass = [{ cookies = ["a|b"] }]', "cookies"),
        ('bypass = [{ path = ["*.(php|asp)"] }]', "path"),
        ('bypass = [{ path = ["*.{php,asp}"] }]', "path"),
        ('bypass = [{ path = ["/account/.*"] }]', "path"),
        *(
            (f'access = [{{ path = ["{path}"], allow = ["192.0.2.1"] }}]', "path")
            for path in (
                *("/a/*,/b/*", "/a,/b", "/a/*;/b/*", "/a|/b", "*.php,*.asp", "/a/*,", "/a,/"),
                *("/users/<id>/edit", "*://a.test/admin/*", "*.example.org/admin/*"),
            )
        ),
        ('signed.paths = ["/a/*,/b/*"]', "paths"),
        ('client = [{ query = ["debug,preview"] }]', "query"),
        ('client = [{ query = ["a=1&b=2"] }]', "query"),
        ('client = [{ query = ["?debug"] }]', "query"),
        ('client = [{ user_agents = ["GPTBot, CCBot"] }]', "user_agents"),
        ('client = [{ user_agents = ["GPTBot|CCBot"] }]', "user_agents"),
        ('client = [{ user_agents = ["[Bb]ot"] }]', "user_agents"),
        ('request_headers = [{ set = { "X-*" = "1" } }]', "set"),
        ('request_headers = [{ set = { X-Real-IP = "$remote_port" } }]', "set"),
        ('response_headers = [{ set = { Link = "<$scheme://$host/>" } }]', "set"),
        ('request_headers = [{ set = { X-Real-IP = "%{REMOTE_ADDR}s" } }]', "set"),
        ('request_headers = [{ set = { X-Real-IP = "{remote_host}" } }]', "set"),
        ('redirect = [{ path = "/a/*", to = "/b/*" }]', "to"),
        ('redirect = [{ path = "/*", to = "https://a.test/$request_uri" }]', "to"),
        ('cors.expose = ["X-*"]', "cors.expose"),
        ('cors = { expose = ["*"], credentials = true }', "cors.expose"),
    ],
)
def test_pattern_that_cannot_work_is_rejected(text: str, key: str) -> None:
    with pytest.raises(ValueError, match=re.escape(key + ":")):
        read_site(text)


def test_values_that_only_resemble_patterns_are_accepted() -> None:
    read_site(
        'key = { ignored_cookies = ["_sp_id.*"], query_deny = ["a[]", "$top"] }\n'
        'client = [{ user_agents = ["[FBAN/", "(compatible; +http://a.test)"] }]\n'
        'request_headers = [{ set = { A = "$2y$10$abc", B = "pa$word", C = \'{"a":1}\' } }]\n'
        'bypass = [{ path = ["/.*", "/odata/$metadata", "/a(1)"] }]\n'
        'challenge = [{ path = ["*;*", "*/..;/*", "/w_300,q_80/*", "/w_300,*"] },\n'
        '  { query = ["ids=1,2"], user_agents = ["(KHTML, like Gecko)"] }]\n'
        'cors = { origins = ["*"], expose = ["*"] }'
    )


@pytest.mark.parametrize("member", ["urls", "prefixes"])
@pytest.mark.parametrize("ending", ["*", ".*"])
def test_purge_with_a_trailing_star_selects_the_prefix(member: str, ending: str) -> None:
    url = "http://a.test/blog/" + ending
    expected = parse_selectors(prefixes=["http://a.test/blog/"])
    assert parse_selectors(**{member: [url]}, is_all=False) == expected
    assert parse_method(url, Headers([(b"NeuroCache-Purge", b"prefix")])).selectors == expected


@pytest.mark.parametrize(
    "document",
    [
        {"urls": ["http://a.test/*.css"]},
        {"urls": ["http://*.a.test/"]},
        {"urls": ["http://a.test*"]},
        {"prefixes": ["http://a.test/*/blog/"]},
        {"hosts": ["*.a.test"]},
        {"hosts": ["*"]},
        {"tags": ["product-*"]},
    ],
    ids=str,
)
def test_purge_with_any_other_star_is_rejected(document: dict[str, Any]) -> None:
    with pytest.raises(PurgeInvalid):
        parse_selectors(**document)


def test_purge_method_with_any_other_star_is_rejected() -> None:
    tag = [(b"NeuroCache-Purge", b"tag"), (b"Surrogate-Key", b"product-*")]
    for url, lines in (("http://a.test/*.css", []), ("http://a.test/", tag)):
        with pytest.raises(PurgeInvalid):
            parse_method(url, Headers(lines))


@pytest.mark.parametrize(
    ("path", "to"),
    [
        *((path, "/new") for path in ("/users/:id", "/users/:id/*", "/users/{id}/*")),
        *(("/old/*", to) for to in ("/new/$0", "/new/:splat", r"/new/\1", "/new/{1}")),
    ],
)
def test_placeholders_of_other_routers_are_rejected(path: str, to: str) -> None:
    with pytest.raises(ValueError, match="not supported"):
        read_site(f"[[site.redirect]]\npath = '{path}'\nto = '{to}'")
