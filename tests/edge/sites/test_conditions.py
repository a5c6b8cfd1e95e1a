"""Every condition, and its `unless`, selects the same requests in every kind of rule."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from neuro.config.load import load_config
from neuro.errors import ConfigError
from tests.support.edge import Reply, poll_until, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site

# A condition, a request that matches it, and one that nearly does. A request is a method, a query or
# the end of a path, and headers.
CONDITIONS = [
    ('methods = ["PUT"]', (b"PUT", b""), (b"POST", b"")),
    ('query = ["ab=x*"]', (b"GET", b"?c&%61b=%78y"), (b"GET", b"?ab=y&c=x")),
    ('headers = ["X-A: on*"]', (b"GET", b"", b"x-a: no", b"X-a: ONE"), (b"GET", b"", b"X-Ab: on")),
    (
        'cookies = ["id*=1"]',
        (b"GET", b"", b"Cookie: a=2", b"Cookie: b;id2=1"),
        (b"GET", b"", b"Cookie: ID=1; a=id=1; id=12"),
    ),
    ('user_agents = ["a*bot"]', (b"GET", b"", b"User-Agent: (A-Bot)"), (b"GET", b"")),
    (
        'networks = ["2001:db8::/32"]',
        (b"GET", b"", b"X-Forwarded-For: 2001:db8::1"),
        (b"GET", b"", b"X-Forwarded-For: 2001:db8::1, 32.1.13.184"),
    ),
    ('scheme = "https"', (b"GET", b"", b"X-Forwarded-Proto: https"), (b"GET", b"")),
    ("signed_in = true", (b"GET", b"", b"Cookie: _ga=1; id=1"), (b"GET", b"", b"Cookie: _ga=1")),
]
# A kind of rule, its other settings, and what the response has if the rule applies.
RULES = [
    ("respond", 'path = ["/KIND"], body = "applied"', b"applied"),
    ("redirect", 'path = "/KIND", to = "/applied"', b"/applied"),
    ("client", 'path = ["/KIND"]', b"client-denied"),
    ("access", 'path = ["/KIND"], allow = ["192.0.2.1"]', b"detail=access"),
    ("response_headers", 'path = ["/KIND"], set = { X-Rule = "applied" }', b"applied"),
    (
        "request_headers",
        'path = ["/KIND"], cache = false, set = { X-Rule = "applied" }',
        b"applied",
    ),
    ("rewrite", 'path = "/KIND", cache = false, to = "/applied"', b"/applied"),
    ("bypass", 'path = ["/KIND"]', b"detail=rule"),
]


async def echo(request: OriginRequest) -> None:
    body = request.target + b" " + (request.get(b"x-rule") or b"")
    await request.respond(body, b"Cache-Control: public, max-age=600")


def contains(reply: Reply, text: bytes) -> bool:
    return any(text in part for part in (reply.body, *(value for _, value in reply.lines)))


@pytest.mark.slow
@pytest.mark.parametrize(("condition", "matching", "other"), CONDITIONS)
@pytest.mark.parametrize("is_negated", [False, True])
async def test_a_condition_selects_the_same_requests_in_every_rule(
    origin: ScriptedOrigin,
    condition: str,
    matching: tuple[bytes, ...],
    other: tuple[bytes, ...],
    is_negated: bool,
) -> None:
    condition = f"unless = {{ {condition} }}" if is_negated else condition
    site = "\n".join(
        f"{kind} = [{{ {settings.replace('KIND', kind)}, {condition} }}]"
        for kind, settings, _ in RULES
    )
    selected, skipped = (other, matching) if is_negated else (matching, other)
    origin.on(b"/applied")(echo)
    async with run_edge(origin.url, trusted_proxies=("127.0.0.1",), rules=read_site(site)) as edge:
        for kind, _, mark in RULES:
            origin.on(path := b"/" + kind.encode())(echo)
            # The repetition shows that neither request gets the other's cached response.
            for request in (selected, skipped) * 2:
                method, query, *lines = request
                reply = await edge.request(method, path + query, *lines)
                assert contains(reply, mark) == (request is selected), (kind, request, reply)


@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    [
        '[[site.ttl]]\nttl = "1m"',
        '[[site.rewrite]]\npath = "/a"\nto = "/b"',
        '[[site.request_headers]]\nset = { X-A = "1" }',
        '[[site.response_headers]]\nset = { Cache-Control = "max-age=1" }',
    ],
)
@pytest.mark.parametrize(
    "condition",
    [
        *('cookies = ["a"]', 'headers = ["X-A"]', 'user_agents = ["a"]', "signed_in = true"),
        *('networks = ["10.0.0.0/8"]', 'query = ["f[a]"]', 'unless = { cookies = ["a"] }'),
    ],
)
def test_a_condition_outside_the_cache_key_is_rejected_with_its_line(
    tmp_path: Path, rule: str, condition: str
) -> None:
    head = '[[site]]\nhosts = ["a.test"]\norigins = ["http://a"]\nkey.query_deny = ["f[a]"]\n'
    (file := tmp_path / "neurocache.toml").write_text(text := f"{head}{rule}\n{condition}\n")
    with pytest.raises(ConfigError) as caught:
        load_config({}, {}, config_file=file, directory=tmp_path)
    (error,) = caught.value.faults
    assert f"neurocache.toml:{len(text.splitlines())}" in error
    assert "not in the cache key" in error


async def test_a_method_in_lower_case_avoids_no_rule_and_gains_no_exception(
    origin: ScriptedOrigin,
) -> None:
    """Django, for one, converts the method to upper case."""
    site = """
    client = [{ path = ["/a"], methods = ["POST"] }]
    access = [{ path = ["/b"], allow_methods = ["GET"] }]
    """
    origin.gives(b"/a", b"")
    async with run_edge(origin.url, rules=read_site(site)) as edge:
        assert (await edge.request(b"post", b"/a")).status == 403
        reply = await edge.request(b"get", b"/b")
        assert (reply.status, reply.get(b"allow")) == (405, b"GET, HEAD")


async def test_a_client_cannot_choose_the_error_page_that_is_cached(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    (page := tmp_path / "page.html").write_text("page")
    site = f"""
    error_page = [
      {{ status = [404], file = "{page}", cookies = ["_ga"] }},
      {{ status = [404], file = "{page}", replace_origin = true }},
    ]
    """
    origin.gives(b"/a", b"stack trace", b"Cache-Control: max-age=600", status=b"404 Not Found")
    async with run_edge(origin.url, rules=read_site(site)) as edge:
        assert (await edge.get(b"/a", b"Cookie: _ga=1")).body == b"page"
        assert (await edge.get(b"/a")).body == b"page"


async def test_background_revalidation_skips_a_rule_for_some_clients(
    origin: ScriptedOrigin,
) -> None:
    """The node's own request has no `Referer`, so it would match the rule."""
    site = """
    request_headers = [{ unless = { headers = ["Referer"] }, cache = false, set = { X-Rule = "1" } }]
    """

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        lifetime = b"Cache-Control: max-age=1, stale-while-revalidate=600"
        await request.respond(request.get(b"x-rule") or b"shared", lifetime, b"Age: 5")

    async with run_edge(origin.url, rules=read_site(site)) as edge:
        async with asyncio.timeout(30):
            while origin.counts[b"/a"] < 2:
                assert (await edge.get(b"/a", b"Referer: /")).body == b"shared"
        await poll_until(lambda: edge.begun_count == 0)
        assert [request.get(b"x-rule") for request in origin.requests[:2]] == [None, None]
        assert (await edge.get(b"/a")).body == b"1"
        assert (await edge.get(b"/a", b"Referer: /")).body == b"shared"
