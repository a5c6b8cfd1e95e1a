"""Rules read paths, queries, cookies and web origins as applications do.

tests/applications/test_parsers.py compares them with real parsers.
"""

from __future__ import annotations

import pytest

from tests.support.edge import run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import evaluate_rules, read_site

ROUTE = 'route = [{ origins = ["http://o"], %s }]'
PREFIX = 'rewrite = [{ path = "/app/*", to = "/$1" }]'
PREFLIGHT = (b"Origin: https://a.test", b"Access-Control-Request-Method: PUT")


def find_location(path: str, to: str, target: bytes) -> bytes | None:
    response = evaluate_rules(f'redirect = [{{ path = "{path}", to = "{to}" }}]', target).response
    return response.headers.get(b"location") if response else None


@pytest.mark.parametrize(
    "start",
    [b"//admin/", b"/admin%2f", b"/%2F%61dmin//", b"/admin;v=1/", b"/admin\\", b"/.%2fadmin/"],
)
def test_other_spellings_of_a_prefix_match_and_the_rest_is_unchanged(start: bytes) -> None:
    rest = b"a%2Fb//%3F%0d;v=1"
    target = start + rest
    assert find_location("/admin/*", "/new/$1", target) == b"/new/" + rest
    assert (
        evaluate_rules('rewrite = [{ path = "/admin/*", to = "/$1" }]', target).rewritten
        == b"/" + rest
    )
    assert evaluate_rules('respond = [{ path = ["/admin/*"] }]', target).response
    assert evaluate_rules(ROUTE % 'path = ["/admin/*"]', target).rewritten == b"/admin/" + rest
    assert not evaluate_rules(ROUTE % 'unless.path = ["/admin/*"]', target).matches


@pytest.mark.parametrize(
    ("path", "to", "target", "expected"),
    [
        ("/a", "/b?c=1#d?e", b"/a?f", b"/b?c=1&f#d?e"),
        ("/a/*", "/#/$1?q=$1", b"/a/b&c?f", b"/?f#/b&c?q=b%26c"),
        ("/a", "/b?", b"/a?f", b"/b"),
        ("/a", "/b?c=1?#d", b"/a?f", b"/b?c=1#d"),
        ("/a", "/a?", b"/a?f", b"/a"),
        ("/a", "/a?#d", b"/a", None),
        ("/a*", "/a?b=1", b"/a?b=1", None),
        ("/a*", "/a?b=1", b"/a?b=1&c", None),
        ("/a*", "http://site.test/a?b=1#d", b"/a?b=1&c", None),
        ("/a*", "/a?b=1", b"/a?b=12", b"/a?b=1&b=12"),
        ("/a*", "/a?b=1?", b"/a?b=1&c", b"/a?b=1"),
        ("/a*", "/$1", b"//a//\\evil.test", b"/evil.test"),
        ("*/", "/$1", b"//evil.test%2f", b"/evil.test"),
        ("/a/*/b/*", "/$2/$1", b"//a//%31;x//b/2", b"/2/%31;x"),
        ("/a/*", "/b/$1", b"/x/..%2fa/c", b"/b/c"),
        ("/a/*", "/b/$1", b"//a/c/d/..%2fe", None),
        ("/a/*", "/b/$1", b"//ab/c", None),
    ],
)
def test_redirect_target(path: str, to: str, target: bytes, expected: bytes | None) -> None:
    assert find_location(path, to, target) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "target", "cookie", "count"),
    [
        ('path = ["/a/*/c"]', b"/a/x%2Fy;v=1/c", b"", 2),
        ('path = ["/a/*"]', b"/a/x%2Fy;v=1/c", b"", 3),
        *(
            ('path = ["/a/*"]', b"/a/%b/b" % segment, b"", 2)
            for segment in (b".%09.", b"%0a..", b".%250d.", b"%2%09e.", b"%252525252e.")
        ),
        ('path = ["/b"]', b"/a/.%09./b", b"", 1),
        *(('path = ["*.css"]', b"/a%bx.css" % each, b"", 2) for each in (b";/", b"%2F", b"\\")),
        *(
            ('query = ["f_g[x]=1"]', b"/?%b=1" % name, b"", 1)
            for name in (b"+f_g[x]", b"f_g[x]z", b"f.g[x]", b"f_g[x][]", b"f_g[x]%00")
        ),
        ('query = ["f[x]=1"]', b"/?f[y]=1&f[xz]=1", b"", 0),
        ('query = ["f[x][y]=1"]', b"/?f[x][y]=1&f[x]z[w]=2", b"", 2),
        ('path = ["/a/*"]', b"/a/..%2fb", b"", 2),
        ('path = ["*.css"]', b"/a;%2Fb.css", b"", 2),
        ('path = ["*.css"]', b"/a%3F.css", b"", 2),
        ('path = ["/a/*"]', b"/;%2Fx/a/b", b"", 1),
        ('path = ["/a/*"]', b"/a;%2Fb;%2Fx/c", b"", 1),
        ('path = ["/a/*"]', b"//host/a/b", b"", 1),
        ('query = ["a=b c"]', b"/?a=b+c&%61=b%20c", b"", 3),
        ('query = ["a=b c"]', b"/?a=b%2Bc", b"", 0),
        ('query = ["a=caf%C3%A9+1"]', b"/?a=caf%c3%a9%201", b"", 3),
        ('query = ["a[b]=1"]', b"/?a%5Bb%5D=1&a[c]=2", b"", 3),
        ('query = ["a=1"]', b"/?a=1&%61=2", b"", 2),
        ('query = ["a_b=1"]', b"/?a_b=1&a.b[]=2", b"", 2),
        ('query = ["a_b=1"]', b"/?c;+a.b=1", b"", 1),
        ('cookies = ["a=%31"]', b"/", b"a=%31", 3),
        ('cookies = ["a=1"]', b"/", b"a=1; a=2", 2),
        ('cookies = ["a=1"]', b"/", b'a = "\\061"', 2),
        ('cookies = ["a=1"]', b"/", b"a=%31", 2),
        ('cookies = ["a_b=1"]', b"/", b"c=2, a.b=1", 1),
        ('cookies = ["a_b"]', b"/", b"a.b[c]d=1", 1),
        ('cookies = ["a_*_c"]', b"/", b"a[b.c=1", 1),
        ('cookies = ["a_b"]', b"/", b"c=a_b", 0),
    ],
)
def test_ambiguous_request_gets_the_safe_result(
    condition: str, target: bytes, cookie: bytes, count: int
) -> None:
    """The first `count` of these match: a rule that denies, a neutral one, and an exception."""
    denied, neutral, not_excepted = (
        evaluate_rules(f"respond = [{{ {prefix}{condition} }}]", target, cookie).response
        is not None
        for prefix in ("status = 403, ", "", "status = 403, unless.")
    )
    assert [denied, neutral, not not_excepted] == [index < count for index in range(3)]


@pytest.mark.parametrize(
    ("condition", "target", "cookie", "is_excepted"),
    [
        ('query = ["lang=en"]', b"/x?lang=en&lang=de", b"", True),
        ('query = ["lang=en"]', b"/x?lang=de", b"", False),
        ('cookies = ["ok=1"]', b"/x", b"ok=1; ok=0", True),
        ('cookies = ["ok=1"]', b"/x", b'ok="1"', True),
        ('path = ["/api/*"]', b"/api/f/a%2F..%2Fb", b"", True),
        ('path = ["/api/*"]', b"/api/..%2Fb", b"", False),
    ],
)
def test_exception_from_a_redirect_or_rewrite(
    condition: str, target: bytes, cookie: bytes, is_excepted: bool
) -> None:
    rule = f'path = "/*", to = "/new", unless.{condition}'
    redirected = evaluate_rules(f"redirect = [{{ {rule} }}]", target, cookie).response
    rewritten = evaluate_rules(f"rewrite = [{{ {rule}, cache = false }}]", target, cookie).rewritten
    assert (not redirected, not rewritten) == (is_excepted, is_excepted)


@pytest.mark.parametrize(
    ("setting", "query", "expected"),
    [
        ('query_allow = ["f[a]", "g%5B%5D"]', b"f%5ba%5D=1&g[]=2&h", b"f%5ba%5D=1&g[]=2"),
        ('query_deny = ["a+b"]', b"a%20b&a+b&c", b"c"),
        ("query_sort = true", b"s[b]&s[a]&a=1&%61=2", b"a=1&%61=2&s[b]&s[a]"),
    ],
)
def test_cache_key_decodes_parameter_names(setting: str, query: bytes, expected: bytes) -> None:
    assert evaluate_rules(f"key.{setting}", b"/?" + query).key == b"http://site.test/?" + expected


@pytest.mark.parametrize("name", ["my_lang", "*_lang"])
async def test_disguised_keyed_cookie_does_not_poison_the_cache(
    origin: ScriptedOrigin, name: str
) -> None:
    @origin.on(b"/")
    async def echo(request: OriginRequest) -> None:
        await request.respond(request.get(b"cookie") or b"none", b"Cache-Control: max-age=600")

    async with run_edge(origin.url, rules=read_site(f'key.cookies = ["{name}"]')) as edge:
        for cookie in (b"my_lang =de", b"my.lang=de", b"a=1, my_lang=de"):
            assert (await edge.get(b"/", b"Cookie: " + cookie)).body == cookie
        assert (await edge.get(b"/")).body == b"none"


@pytest.mark.parametrize(
    ("rules", "locations"),
    [
        (
            PREFIX,
            {
                "/login?a#b": "/app/login?a#b",
                "ORIGIN/login": "http://site.test/app/login",
                "http://site.test:80/login": "http://site.test:80/app/login",
                "/apple": "/app/apple",
                **{same: same for same in ("/app/login", "login", "?a", "//other.test/a")},
            },
        ),
        (
            'rewrite = [{ path = "/*", to = "/www/$1" }]',
            {"/www/a/": "/a/", "/b": "/b", "/www//evil.test": "http://site.test//evil.test"},
        ),
        (PREFIX.replace(" }", ", reverse = false }"), {"/login": "/login"}),
        (PREFIX.replace(" }", ', query = ["q"] }'), {"/login": "/login"}),
    ],
)
async def test_prefix_rewrite_is_reversed_in_location(
    origin: ScriptedOrigin, rules: str, locations: dict[str, str]
) -> None:
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for sent, expected in locations.items():
            for path in (b"/a", b"/www/app/a"):
                origin.gives(path, b"", b"Location: " + sent.replace("ORIGIN", origin.url).encode())
            assert (await edge.get(b"/app/a?q")).get(b"location") == expected.encode()


async def test_cors_origins_match_as_browsers_send_them(origin: ScriptedOrigin) -> None:
    allowed = {
        "capacitor://localhost": b"capacitor://localhost",
        "safari-web-extension://*": b"safari-web-extension://3F2A-11",
        "HTTPS://App.test:443": b"https://app.test",
        "https://*.bücher.test": b"https://a.xn--bcher-kva.test",
        "http://[0::1]:3000": b"http://[::1]:3000",
        "http://my_app:*": b"http://my_app",
    }
    others = (b"null", b"https://localhost", b"https://app.test:444", b"http://my_app.evil.test")
    async with run_edge(origin.url, rules=read_site(f"cors.origins = {list(allowed)}")) as edge:
        for sent in (*allowed.values(), *others):
            reply = await edge.request(b"OPTIONS", b"/", b"Origin: " + sent, PREFLIGHT[1])
            assert reply.get(b"access-control-allow-origin") == (None if sent in others else sent)


@pytest.mark.parametrize("text", ["null", "https://*", "https://a.test/", "https://faß.test"])
def test_unsafe_or_impossible_cors_origin_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="invalid web origin"):
        read_site(f'cors.origins = ["{text}"]')


@pytest.mark.parametrize("to", ["/a#b", "/a?"])
def test_rewrite_rejects_the_syntax_of_redirects(to: str) -> None:
    with pytest.raises(ValueError, match=r"no fragment|cannot drop"):
        read_site(f'rewrite = [{{ path = "/a", to = "{to}" }}]')


async def test_only_preflights_for_the_origin_are_rate_limited(origin: ScriptedOrigin) -> None:
    rules = """cors = { origins = ["*"], when = { path = ["/api/*"] } }
        rate_limit = [{ rate = "1/h", burst = 1 }]"""
    origin.gives(b"/api/a", b"")
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for status in (200, 429):
            assert (await edge.request(b"OPTIONS", b"/api/a", *PREFLIGHT)).status == 204
            assert (await edge.get(b"/api/a", *PREFLIGHT)).status == status
        assert (await edge.request(b"OPTIONS", b"/other", *PREFLIGHT)).status == 429


async def test_path_below_a_prefix_gets_its_cors_and_body_limit(origin: ScriptedOrigin) -> None:
    rules = """cors = { origins = ["*"], when = { path = ["/api/*"] } }
        body_limit = [{ path = ["/api/*"], bytes_max = "1KiB" }, { bytes_max = "1B" }]"""
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for path in (b"/api/a%2Fb", b"/api/a;v=1", b"/api//a", b"/api/..;/a"):
            origin.gives(path, b"")
            reply = await edge.request(b"POST", path, body=b"long")
            expected = (413, None) if b".." in path else (200, b"*")
            assert (reply.status, reply.get(b"access-control-allow-origin")) == expected
