"""The site test for stand-in applications: its recipe, its causes, and the safety of its offers."""

from __future__ import annotations

import itertools
import json
import secrets
import time
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli.main import main
from neuro.edge.parsing.page_tokens import PAGE_BYTES_MAX, find_tokens
from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import IgnoredCookies, NamePatterns, parse_cookies
from neuro.features.advice import page_fetcher
from tests.features.advice.site_test_runner import (
    check_origin,
    no_interval,  # noqa: F401  (a fixture)
    read_address,
)
from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.page_origin import HOST, PATHS, Render, start_page_origin
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.features.advice.status import SiteTest
    from tests.support.recording_origin import RecordedRequest

TOKEN = "9f8e7d6c5b4a39281706f5e4d3c2b1a0"
FORM = '<form><input type="hidden" name="{}" value="{}"></form>'
CURRENCY, NO_CACHE = "Set-Cookie: currency=EUR; Path=/", "Cache-Control: no-cache"
_serials = itertools.count()


pytestmark = pytest.mark.usefixtures("no_interval")


async def check(render: Render, paths: Sequence[str] = PATHS, **settings: object) -> SiteTest:
    with start_page_origin(render, paths) as origin:
        return await check_origin(origin.url, **settings)


def list_cached(test: SiteTest) -> list[str]:
    return [page["path"] for page in test["pages"] if page["is_cached"]]


def list_offers(test: SiteTest) -> list[Any]:
    return [finding["settings"] for finding in test["findings"] if finding["fix"]]


async def test_plain_pages_get_the_general_recipe_from_anonymous_requests() -> None:
    with start_page_origin(lambda _: ["page"], [f"/{n}" for n in range(100)]) as origin:
        test = await check_origin(origin.url)
    assert (test["recipe"], test["findings"]) == ("website", [])
    assert list_cached(test) == ["/", "/0", "/20", "/40", "/60", "/80"]
    assert "6 of 6 tested pages will be cached. Without a recipe, none will." in test["summary"]
    assert len(origin.requests) == 2 + 7 * 6
    assert {sent.get(b"host") for sent in origin.requests} == {HOST.encode()}
    ignored = NamePatterns(map(bytes.decode, IgnoredCookies([]).patterns))
    for sent in origin.requests:
        cookies = parse_cookies(Headers([(b"Cookie", sent.get(b"cookie") or b"")]))
        assert all(name in ignored for name, _ in cookies)


async def test_without_a_sitemap_only_harmless_links_are_followed() -> None:
    links = ("/a", "/a?delete=1", "/no", "http://other.test/b")
    page = "".join(f'<a href="{link}">link</a>' for link in links)
    test = await check(lambda _: [page], paths=())
    assert (list_cached(test), test["findings"][0]["cause"]) == (["/", "/a"], "no-sitemap")


async def test_a_listing_that_times_out_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(page_fetcher, "LISTING_TIMEOUT_S", 0)
    test = await check(lambda _: ["page"])
    assert (list_cached(test), test["findings"][0]["cause"]) == (["/"], "no-listing")


async def test_the_application_is_recognized_after_a_redirect() -> None:
    with start_page_origin(lambda _: ['<meta name="generator" content="WordPress 6">']) as origin:
        origin.responses[b"/"] = lambda sent: sent.respond(b"", b"Location: /a", status=b"302 X")
        test = await check_origin(origin.url)
    assert (test["recipe"], list_cached(test)) == ("wordpress", ["/a", "/b"])


@pytest.mark.parametrize(
    ("line", "cause", "text"),
    [
        ("Cache-Control: no-cache, private", "private", "proxy cache maximum age"),
        ("Cache-Control: no-store", "private", "cannot be shared"),
        ("Vary: *", "vary", "`*`"),
        ("Content-Security-Policy: script-src 'nonce-{random}'", "csp-nonce", "hashes"),
        ("Set-Cookie: sessionid=1", "set-cookie", "may be that of a session"),
        ("Set-Cookie: visitor={random}", "set-cookie", "long enough for a session ID"),
        ("Set-Cookie: visitor={serial}", "set-cookie", "differs between responses"),
        ("Set-Cookie: visitor={address}", "set-cookie", "differs between responses"),
        ("Set-Cookie: *=1", "set-cookie", "No rule is offered"),
        (f"{CURRENCY}\r\n{NO_CACHE}", "set-cookie", "one rule alone"),
    ],
)
async def test_identical_pages_get_no_unsafe_rule(line: str, cause: str, text: str) -> None:
    def render(sent: RecordedRequest) -> list[str]:
        values = {"serial": next(_serials), "address": read_address(sent)}
        return ["page", line.format(random=secrets.token_hex(), **values)]

    test = await check(render, paths=())
    finding, verdict = test["findings"]
    assert (list_cached(test), finding["cause"], finding["fix"]) == ([], cause, None)
    assert (test["recipe"], verdict["cause"]) == ("", "no-evidence")
    assert text in finding["text"] + finding["action"]


@pytest.mark.parametrize("line", [CURRENCY, NO_CACHE])
async def test_the_offered_rule_caches_the_pages(line: str) -> None:
    test = await check(lambda _: ["page", line])
    (settings,) = list_offers(test)
    (finding,) = test["findings"]
    assert not list_cached(test) and "Confirm only if" in finding["action"]
    assert finding["fix"] and tomllib.loads("\n".join(finding["fix"]["lines"]))["site"] == settings
    fixed = await check(lambda _: ["page", line], recipe=test["recipe"], **settings)
    assert list_cached(fixed) == list(PATHS)


async def test_endless_headers_end_the_test_at_the_limit() -> None:
    with start_page_origin(lambda _: ["page"]) as origin:
        origin.responses[b"/"] = b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * (PAGE_BYTES_MAX // 4)
        assert "headers are too large" in (await check_origin(origin.url))["error"]


PERSONAL: dict[str, Any] = {
    "constant token": lambda _: FORM.format("csrf_token", TOKEN),
    "unnamed token": lambda _: FORM.format("x", secrets.token_hex()),
    "token in a script": lambda _: f"<script>csrfToken = '{TOKEN}'</script>",
    "address": lambda sent: f"<p>{read_address(sent)}</p>",
}


@pytest.mark.parametrize("line", ["X-Plain: 1", CURRENCY, NO_CACHE])
@pytest.mark.parametrize("kind", PERSONAL)
async def test_one_personal_page_withholds_whatever_would_share_it(kind: str, line: str) -> None:
    test = await check(lambda sent: [PERSONAL[kind](sent) if sent.target == b"/b" else "", line])
    assert not list_cached(test) and not list_offers(test)
    assert "/b" in str(test["findings"])
    assert test["recipe"] == ""


async def test_page_with_a_changing_form_field_leaves_the_others_cached() -> None:
    def render(sent: RecordedRequest) -> list[str]:
        return [FORM.format("x", next(_serials)) * (sent.target == b"/b")]

    test = await check(render, recipe="website")
    (finding,) = test["findings"]
    assert (test["recipe"], set(PATHS) - set(list_cached(test))) == ("website", {"/b"})
    assert finding["paths"] == ["/b"] and "key.ignored_fields" in finding["action"]


async def test_a_form_with_its_own_cookie_leaves_the_other_pages_cached() -> None:
    def render(sent: RecordedRequest) -> list[str]:
        token = secrets.token_hex()
        form = [FORM.format("csrf", token), f"Set-Cookie: csrftoken={token}"]
        return form if sent.target == b"/contact" else ["page"]

    test = await check(render, [*(f"/{n}" for n in range(99)), "/contact"])
    (finding,) = test["findings"]
    assert (test["recipe"], len(list_cached(test))) == ("website", 5)
    assert (finding["cause"], finding["paths"], finding["fix"]) == ("unstable", ["/contact"], None)


@pytest.mark.parametrize(
    ("generator", "line", "recipe", "remedy"),
    [
        ("MediaWiki", "Cache-Control: private, must-revalidate, max-age=0", "mediawiki", "UseCdn"),
        ("WordPress", "Cache-Control: max-age=0", "wordpress", "ExpiresByType"),
        ("Express", "Cache-Control: public, max-age=0", "website", "CDN-Cache-Control"),
        ("Astro", "Cache-Control: public,max-age=0,must-revalidate", "website", "CDN-Cache"),
        ("Plone", "Expires: Sat, 1 Jan 2000 00:00:00 GMT", "website", "CDN-Cache-Control"),
    ],
)
async def test_default_headers_get_a_recipe_the_fix_at_the_origin_and_a_rule(
    generator: str, line: str, recipe: str, remedy: str
) -> None:
    def render(sent: RecordedRequest) -> list[str]:
        # The rule for MediaWiki hides the address, so its pages may show it.
        address = read_address(sent) if recipe == "mediawiki" else ""
        return [f'<meta name="generator" content="{generator} 1">{address}', line]

    test = await check(render)
    (finding,) = test["findings"]
    assert (test["recipe"], list_cached(test)) == (recipe, [])
    assert remedy in finding["action"] and "withdrawn page" in finding["action"]
    assert finding["fix"] is not None
    assert tomllib.loads("\n".join(finding["fix"]["lines"]))["site"] == finding["settings"]
    assert list_cached(await check(render, recipe=recipe, **finding["settings"])) == list(PATHS)


async def test_cached_pages_that_differ_get_a_warning() -> None:
    test = await check(lambda _: [f"<p>{next(_serials)}</p>"], recipe="website")
    assert "`p/#text`" in test["findings"][0]["text"]
    test = await check(lambda sent: [read_address(sent)], recipe="website")
    assert (list_cached(test), test["findings"][0]["cause"]) == (list(PATHS), "shared")


@pytest.mark.slow
async def test_a_token_from_the_time_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    test = await check(lambda _: [FORM.format("x", f"{int(time.time())}.signed"), NO_CACHE])
    assert test["pages"] and not list_offers(test)


@pytest.mark.parametrize(
    "html",
    [
        '<meta name="csrf-param" content="authenticity_token">',
        '<input type="hidden" name="sectok" value="">',
        '<input type="hidden" name="next" value="/accounts/profile/">',
        "<script>csrfToken = document.querySelector('meta')</script>",
    ],
)
def test_markup_without_a_token_is_not_taken_for_one(html: str) -> None:
    assert not find_tokens(html.encode(), None).has_named_token


async def test_rules_of_the_site_apply_to_the_requests() -> None:
    rules: dict[str, Any] = {
        "request_headers": [{"set": {"X-Secret": "1"}}],
        "bypass": [{"path": ["/b"]}],
    }
    test = await check(lambda sent: ["page"] if sent.get(b"x-secret") else ["", NO_CACHE], **rules)
    assert (list_cached(test), test["findings"][0]["cause"]) == (["/", "/a"], "bypass")


async def test_failures_and_limits_end_the_test(monkeypatch: pytest.MonkeyPatch) -> None:
    test = await check_origin(f"http://127.0.0.1:{reserve_port()}")
    assert test["is_unreachable"] and not test["recipe"] and "refused" in test["error"]
    with start_page_origin(lambda _: ["x" * 2 * PAGE_BYTES_MAX], paths=()) as origin:
        assert list_cached(await check_origin(origin.url)) == ["/"]
        for response, text in (
            (b"HTTP/1.1 302 X\r\nLocation: /\r\nContent-Length: 0\r\n\r\n", "redirects too often"),
            (b"HTTP/1.1 302 X\r\nLocation: //a.test\r\nContent-Length: 0\r\n\r\n", "not this site"),
            (b"HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n", "status 500"),
            (
                b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * 999 + b"Content-Length: 0\r\n\r\n",
                "too large",
            ),
            (b"SSH-2.0\r\n", "invalid HTTP response"),
        ):
            origin.responses[b"/"] = response
            assert text in (await check_origin(origin.url))["error"]
        origin.responses[b"/"] = b"HTTP/1.1 200 OK\r\n"
        monkeypatch.setattr(page_fetcher, "FRONT_PAGE_TIMEOUT_S", 0.01)
        assert "did not respond" in (await check_origin(origin.url))["error"]


@pytest.mark.slow
def test_config_init_writes_the_recipe_that_doctor_asks_for(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    node = (f"--admin=127.0.0.1:{reserve_port()}", f"--data={tmp_path}/data")
    with start_page_origin(lambda _: ["page"]) as origin:
        main(["doctor", "--origin", origin.url, *node])
        assert 'add `recipe = "website"`' in capsys.readouterr().out
        assert main(["config", "init", "--origin", origin.url, *node]) == 0
        assert "With the recipe `website`, 3 of 3" in capsys.readouterr().err
        main(["doctor", "--json"])
    (result,) = (row for row in json.loads(capsys.readouterr().out) if row["subject"] == "caching")
    assert result["level"] == "ok"


def render_shop(sent: RecordedRequest) -> list[str]:
    """Set a constant cookie, which a login reuses. Only an unlisted page has a form."""
    cookie = (sent.get(b"cookie") or b"").decode()
    if TOKEN in cookie:
        return ["alice"]
    if sent.target == b"/form":
        token = secrets.token_hex()
        return [FORM.format("csrf", token), CURRENCY, f"Set-Cookie: shop={token}"]
    return ["page", CURRENCY]


def view(node: ServedNode, path: str, cookie: str = "") -> tuple[bool, str]:
    headers = {"Host": HOST} | ({"Cookie": cookie} if cookie else {})
    _, received, body = request(node.edge, "GET", path, headers=headers)
    return "; hit" in received.get("cache-status", ""), body.decode()


@pytest.mark.slow
def test_ctl_adds_the_offered_rule_and_no_session_is_shared(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def add(*args: str) -> str:
        assert main(["ctl", "site", "add", *args, f"--admin={node.admin}", "--timeout=60s"]) == 0
        return capsys.readouterr().out

    with start_page_origin(render_shop) as origin, served(tmp_path) as node:
        body = json.dumps({"origin": origin.url}).encode()
        assert request(node.admin, "POST", "/api/v1/advice/site-test", body)[0] == 403
        assert not origin.requests
        assert "connection refused" in add("down.test", f"http://127.0.0.1:{reserve_port()}")
        offer = add(HOST, origin.url, "--dry-run")
        assert "--accept-rules" in offer and "+cookies" not in offer
        assert '+recipe = "website"' in add(HOST, origin.url, "--accept-rules")
        wait_until(lambda: view(node, "/a") == (True, "page"), "a hit")
        for path, name in itertools.product(("/a", "/new", "/form"), ("shop", "currency")):
            assert view(node, path, f"{name}={TOKEN}")[1] == "alice"
            assert "alice" not in view(node, path)[1] + view(node, path, f"{name}=EUR")[1]
        assert view(node, "/form") != view(node, "/form")
