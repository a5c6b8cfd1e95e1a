"""The caching advice for a stand-in application. Each test has its own site on a shared node."""

from __future__ import annotations

import gzip
import itertools
import random
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from playwright.async_api import expect

from neuro.cli.main import main
from neuro.cluster.coordination.call_codec import MessageInvalid, decode, encode
from neuro.features.advice.feature import READ_EVIDENCE
from neuro.features.advice.report import derive_advice
from tests.support.advice import draft_site, follow, read_advice, wait_for_advice
from tests.support.cluster import Cluster
from tests.support.node_process import ServedNode, request, wait_until
from tests.support.recording_origin import RecordedRequest
from tests.support.revisions import revision_cluster, site_table, start_with_revision
from tests.web import browser

PAGES = ("/a", "/b", "/long")
FILES = ("/img/a.png", "/img/b.png", "/img/c.png", "/css.php?v=1")
LONG = random.Random(1).randbytes(150_000)
LINKS = "".join(f'<a href="{path}">' for path in (*PAGES, "/form")).encode()
# With checks, each site's links would count only once it has had its turn to read robots.txt.
RECIPE = 'recipe = "django"\nchecks.origin_percent = 0\n'
VETOES = {
    "sessionid={n}": "may be that of a session",
    "DW0123456789abcdef=1": "may be that of a session",
    "*=1": "may be that of a session",
    'x"]=1': "may be that of a session",
    "shop=1": "the origin sets `shop`",
    "id=0123456789abcdef{n}": "long enough for a session ID",
    "size=large": "Purge `/b`",
    "backend=a b=c": "tests or ignores `backend`",
    "_ga=a b=c": "tests or ignores `_ga`",
    "skin=dark": "add it to `key.cookies`",
    "preview=0": "a rule of the site tests",
    "a=1; b=1; c=1; d=1; e=1; f=1; g=1; h=1; i=1": "too many cookies",
}
VETO_RULES = 'bypass = [{cookies = ["preview=1"]}]\nkey.ignored_cookies = ["backend"]\n'
TOKEN = "9f8e7d6c5b4a39281706f5e4d3c2b1a0"
CAUSES = {"/private": "private", "/form": "unstable", "/login": "set-cookie", "/vary": "vary"}
SITES = {
    **dict.fromkeys(("theme", "attack", "assets", "cached", "flood", "web", "language"), RECIPE),
    **dict.fromkeys(("browser", "files", "edit", "size", "secret", "mixed", "corrected"), RECIPE),
    "trial": RECIPE,
    "scoped": 'bypass = [{signed_in = true, path = ["/img/*"]}, {signed_in = true}]\n',
    **dict.fromkeys(("ttl", "live", "plain", *CAUSES.values()), ""),
    **{f"veto{n}": RECIPE + VETO_RULES for n in range(len(VETOES))},
    "own": 'bypass = [{signed_in = true, unless = {path = ["/x"]}}]\nttl = [{ttl = "5m"}]\n',
}
HEADERS = {
    "/zero": [b"Cache-Control: public, max-age=0"],
    "/live": [b"Cache-Control: no-cache"],
    "/private": [b"Cache-Control: private"],
    "/login": [b"Set-Cookie: shop=alice; HttpOnly", b"Set-Cookie: skin=dark"],
    "/vary": [b"Cache-Control: max-age=600", b"Vary: Cookie"],
    "/css.php": [b"Cache-Control: public, max-age=600", b"Vary: Cookie"],
    "/fetch.php": [b"Cache-Control: public, max-age=600"],
    f"/img/{TOKEN}/a.png": [b"Cache-Control: private"],
}
_serials = itertools.count()


def respond(sent: RecordedRequest) -> None:
    path, cookie = sent.target.decode().partition("?")[0], sent.get(b"cookie") or b""
    body = b"alice" if b"shop=alice" in cookie else b"anonymous"
    body += sent.get(b"accept-language") or b""
    if path == "/b" and b"size=large" in cookie:
        body += b"large"
    body += {"/": LINKS, "/long": LONG, "/form": b"%d" % next(_serials)}.get(path, b"")
    media_type = b"text/css" if "css" in path else b"image/png" if "." in path else b"text/html"
    lines = [b"Content-Type: " + media_type, b"Vary: Accept-Language", *HEADERS.get(path, ())]
    if path.endswith(".png"):
        lines.append(b'ETag: "5f-6a1"')
    if sent.get(b"if-none-match"):
        return sent.respond(b"", status=b"304 Not Modified")
    if b"gzip" in (sent.get(b"accept-encoding") or b"") and media_type == b"text/html":
        body = gzip.compress(body, 0, mtime=next(_serials))
        lines += [b"Content-Encoding: gzip", b"Vary: Accept-Encoding"]
    return sent.respond(body, *lines)


def start(cluster: Cluster) -> None:
    cluster.origin.default = respond
    tables = (site_table(cluster.origin, rules, host) for host, rules in SITES.items())
    start_with_revision(cluster, "".join(tables) + '[patterns]\nexclude = "secret/staff/*"\n')


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with revision_cluster(tmp_path_factory.mktemp("advice"), 1, memory="64MiB") as started:
        start(started)
        yield started


@pytest.fixture
def node(cluster: Cluster) -> ServedNode:
    return cluster.nodes[1]


def visit(
    node: ServedNode, site: str, paths: Sequence[str], cookie: str = "", count: int = 8, **more: str
) -> float:
    """Request each path from `count` addresses, and return the hit ratio."""
    hits = []
    for n, path in itertools.product(range(count), paths):
        headers = {"Host": site, "Accept-Encoding": "gzip"}
        headers |= {"Cookie": cookie.format(n=n)} if cookie else {}
        headers |= {name.replace("_", "-"): value for name, value in more.items()}
        reply = request(node.edge, "GET", path, headers=headers, client=f"127.0.1.{n + 1}")
        hits.append("; hit" in reply[1].get("cache-status", ""))
    return sum(hits) / len(hits)


def cache(node: ServedNode, site: str, paths: Sequence[str], **more: str) -> None:
    """Request the front page, which publishes the others, and then the paths until they are hits."""
    wait_until(lambda: visit(node, site, ["/"], count=1) == 1, "a hit of the front page")
    wait_until(lambda: visit(node, site, paths, count=1, **more) == 1, "hits")


def read_alerts(node: ServedNode) -> str:
    return str(node.get_json("/api/v1/status")[1]["alerts"])


@pytest.mark.slow
def test_first_bypass_names_its_cookie_but_not_the_value(
    node: ServedNode, capsys: pytest.CaptureFixture[str]
) -> None:
    def read_cache_status(**more: str) -> str:
        headers = {"Host": "trial", "Cookie": "_ga=1; grafana_session=s3cr3t", **more}
        return request(node.edge, "GET", "/a", headers=headers)[1]["cache-status"]

    def read_site_status() -> str:
        assert not main(["ctl", "site", "status", "trial", "--admin", str(node.admin)])
        return capsys.readouterr().out

    assert "bypassed" not in read_site_status()
    assert read_cache_status().endswith('; detail=rule; cause="session-cookie:grafana_session"')
    text = "1 recent page request bypassed the cache because of cookies that count as a login"
    wait_until(lambda: f"{text}: `grafana_session`." in read_site_status(), "the cookie's name")
    assert "s3cr3t" not in read_site_status()
    assert read_cache_status(**{"X-Forwarded-For": "192.0.2.1"}).endswith("; detail=rule")
    visit(node, "trial", ["/b"], count=1, Authorization="Basic eA==")
    wait_until(lambda: "because of an `Authorization`" in read_site_status(), "the header's name")


@pytest.mark.slow
def test_cookies_without_effect_are_reported_and_their_rule_gives_hits(
    cluster: Cluster, node: ServedNode, capsys: pytest.CaptureFixture[str]
) -> None:
    cookie = "_ga=1; theme=s3cr3t; font=1"
    cluster.origin.take()
    cache(node, "theme", PAGES)
    assert visit(node, "theme", PAGES, cookie) == 0
    advice = wait_for_advice(node, "`font`, `theme` did not change 24 of 24", "theme")
    assert advice["requests"] == 24 and advice["origin_s"] > 0 and "s3cr3t" not in str(advice)
    assert sum(b"theme" in (each.get(b"cookie") or b"") for each in cluster.origin.take()) == 24
    assert advice["text"].startswith("About 24 requests for pages were not cached because")
    capsys.readouterr()
    main(["doctor", "--admin", str(node.admin)])
    assert 'remove_cookies = ["font", "theme"]' in capsys.readouterr().out
    assert visit(node, "theme", PAGES, cookie, 1) == 0
    follow(node, "theme", advice["fix"])
    cache(node, "theme", PAGES, Cookie=cookie)
    assert visit(node, "theme", PAGES, cookie) == 1
    assert not read_advice(node, "theme")
    cluster.origin.take()
    for method in ("GET", "HEAD", "POST"):
        request(node.edge, method, f"/form-{method}", None, {"Host": "theme", "Cookie": cookie})
    received = [each for each in cluster.origin.take() if b"theme" in (each.get(b"cookie") or b"")]
    assert [each.method for each in received] == [b"POST"]


@pytest.mark.slow
@pytest.mark.parametrize("cookie", VETOES)
def test_cookie_that_the_origin_may_need_gets_no_rule(node: ServedNode, cookie: str) -> None:
    site = f"veto{list(VETOES).index(cookie)}"
    request(node.edge, "POST", "/login", b"", {"Host": site})
    cache(node, site, PAGES[:2])
    visit(node, site, PAGES[:2], cookie, 10)
    assert wait_for_advice(node, VETOES[cookie], site)["fix"] is None


def test_rule_from_forged_evidence_shares_no_page_and_raises_an_alert(node: ServedNode) -> None:
    cache(node, "attack", PAGES)
    visit(node, "attack", PAGES, "shop=1")
    follow(node, "attack", wait_for_advice(node, "remove_cookies", "attack")["fix"])
    request(node.edge, "POST", "/login", b"", {"Host": "attack"})
    for n, cookie in enumerate(("shop=alice", "shop=1; shop=alice", "_ga=1, shop=alice")):
        for path in (f"/new{n}", f"/vary?{n}"):
            request(node.edge, "GET", path, headers={"Host": "attack", "Cookie": cookie})
            assert request(node.edge, "GET", path, headers={"Host": "attack"})[2] == b"anonymous"
    wait_until(lambda: "logins on site `attack` may fail" in read_alerts(node), "the alert")


@pytest.mark.parametrize("site", ["assets", "own"])
def test_only_public_assets_get_a_rule(node: ServedNode, site: str) -> None:
    others = ["/fetch.php?media=a.png", "/doku.php/x.png", "/*.png", "/a%2a.png", "/a;b.png"]
    if site == "own":
        others.append(f"/img/{TOKEN}/a.png")
    visit(node, site, others, "shop={n}")
    visit(node, site, FILES[:3], count=1)
    visit(node, site, FILES, "shop={n}", If_None_Match='"5f-6a1"', Accept="image/png")
    assert visit(node, site, FILES, "shop={n}") == 0
    advice = wait_for_advice(node, "'requests': 64", site)
    images = FILES[:3] if site == "own" else ["/img/*.png"]
    assert advice["fix"]["values"] == ["/css.php", *images]
    follow(node, site, advice["fix"])
    visit(node, site, FILES, "shop=alice", 2)
    cache(node, site, FILES, Cookie="shop=1")
    assert request(node.edge, "GET", FILES[3], headers={"Host": site})[2] == b"anonymous"


@pytest.mark.slow
@pytest.mark.parametrize(("path", "cause"), CAUSES.items())
def test_pages_that_cannot_be_shared_get_a_cause(node: ServedNode, path: str, cause: str) -> None:
    visit(node, cause, [path], "_ga={n}", 22)
    assert wait_for_advice(node, f"'cause': '{cause}'", cause)["fix"] is None


def test_missing_ttl_gets_a_recipe_that_caches_the_pages(node: ServedNode) -> None:
    pages = PAGES
    assert visit(node, "ttl", pages) == 0
    advice = wait_for_advice(node, "24 of 24", "ttl")
    assert advice["text"].endswith(
        "were not cached because the origin gives them no TTL, or a TTL of 0."
    )
    assert advice["fix"]["lines"][-1] == 'recipe = "website"' and advice["origin_s"] > 0
    follow(node, "ttl", advice["fix"])
    wait_until(lambda: visit(node, "ttl", pages, count=1) == 1, "hits")
    assert visit(node, "ttl", pages, "shop=alice", 1) == 0


def test_recipe_that_fails_the_dry_run_is_not_offered(node: ServedNode) -> None:
    visit(node, "live", ["/live"], count=22)
    assert wait_for_advice(node, "override", "live")["fix"] is None


def test_rule_that_also_needs_a_ttl_says_so(node: ServedNode) -> None:
    visit(node, "plain", PAGES, count=1)
    visit(node, "plain", PAGES, "theme=1")
    assert "a TTL is also needed" in wait_for_advice(node, "remove_cookies", "plain")["action"]


def test_one_browser_gets_the_missing_step_and_then_the_cookie_rule(node: ServedNode) -> None:
    visit(node, "browser", PAGES * 7, "theme=dark", 1)
    step = "Open `/a`, `/b`, `/long` in a private window"
    assert wait_for_advice(node, step, "browser")["fix"] is None
    cache(node, "browser", PAGES)
    visit(node, "browser", PAGES, "theme=dark", 1)
    advice = wait_for_advice(node, "24 of 24", "browser")
    assert advice["fix"]["values"] == ["theme"] and "client addresses: 1" in advice["evidence"]
    assert "TTL" not in advice["action"]


def test_one_session_gets_a_separate_rule_for_unverified_files(node: ServedNode) -> None:
    visit(node, "files", ["/a.css", *FILES] * 5, "shop=1", 1)
    advice = wait_for_advice(node, "15 of 15", "files")
    assert advice["fix"]["values"] == list(FILES[:3]) and "may need a login" in advice["action"]
    assert "never seen without the cookie `shop`" in advice["evidence"]
    assert "above its first [site.*]" in advice["fix"]["lines"][0]
    assert wait_for_advice(node, "/css.php", "files")["fix"]["values"] == ["/css.php"]
    assert wait_for_advice(node, "Open `/a.css` in a private window", "files")["fix"] is None
    cache(node, "files", ["/a.css", FILES[0]])
    visit(node, "files", ["/a.css", FILES[0]], "shop=1", 1)
    fix = wait_for_advice(node, "/img/*.png", "files")["fix"]
    assert fix["values"] == ["/a.css", "/css.php", "/img/*.png"]


def test_secret_and_excluded_paths_are_not_shown(node: ServedNode) -> None:
    visit(node, "secret", [f"/share/{TOKEN}/a.png", "/staff/a.png", FILES[0]], "shop={n}")
    assert wait_for_advice(node, "8 of 8", "secret")["fix"]["values"] == [FILES[0]]
    report = str(read_advice(node, "secret"))
    assert TOKEN not in report and "staff" not in report


def test_page_that_changed_after_it_was_cached_is_only_a_caveat(node: ServedNode) -> None:
    cache(node, "edit", ["/form", *PAGES])
    visit(node, "edit", ["/form", *PAGES * 8], "theme=1", 1)
    advice = wait_for_advice(node, "24 of 25", "edit")
    assert advice["fix"] and "The cached copy of `/form` was different" in advice["evidence"]


def test_mismatch_that_outlasts_a_new_fetch_is_a_veto(node: ServedNode) -> None:
    visit(node, "size", ["/a"], "size=large", 20)

    def is_vetoed() -> bool:
        request(node.edge, "POST", "/b", b"", {"Host": "size"})  # Invalidates the page.
        cache(node, "size", ["/b"])
        visit(node, "size", ["/b"], "size=large", 2)
        return "`/b` was different with other cookies" in str(read_advice(node, "size"))

    wait_until(is_vetoed, "the veto")
    assert wait_for_advice(node, "The cookie `size` changed", "size")["fix"] is None


def test_narrow_bypass_rule_is_neither_sampled_nor_amended(node: ServedNode) -> None:
    visit(node, "scoped", FILES, "shop={n}", 20)
    site = draft_site(node, "scoped", wait_for_advice(node, "About 20 requests", "scoped")["fix"])[
        "site"
    ]
    assert site["public_paths"] == ["/css.php"]
    assert ["unless" in rule for rule in site["bypass"]] == [False, True]


def test_mixed_cookies_get_an_action(node: ServedNode) -> None:
    visit(node, "mixed", ["/a"], "theme=1; x{n}=1", 25)
    assert wait_for_advice(node, "accepts patterns", "mixed")["fix"] is None


def test_unknown_field_is_ignored_and_an_unreadable_reply_is_a_gap() -> None:
    newer, unreadable = {"removed_cookies": ["a"], "new": 1}, {"observations": [[1]]}
    with pytest.raises(MessageInvalid):
        decode(READ_EVIDENCE.reply_type, encode({"site": unreadable}))
    reply = decode(READ_EVIDENCE.reply_type, encode({"site": newer}))
    report = derive_advice([reply], [{"node": 2, "error": "invalid message"}])
    assert len(report["warnings"]) == 1 and [gap["node"] for gap in report["gaps"]] == [2]


def test_doctor_reports_advice_that_it_cannot_read(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    main(["doctor", "--admin", cluster.origin.url.removeprefix("http://")])
    assert "cannot read the caching advice" in capsys.readouterr().out


def test_only_responses_of_the_same_variant_are_compared(node: ServedNode) -> None:
    for language in ("de", "fr"):
        visit(node, "language", PAGES, f"theme={language}{{n}}", 4, Accept_Language=language)
    assert "no cookies" in wait_for_advice(node, "24 of 24", "language")["action"]
    cache(node, "language", ["/a"], Accept_Language="fr")
    visit(node, "language", ["/a"], "theme=1", 1, Accept_Language="fr")
    assert wait_for_advice(node, "25 of 25", "language")["fix"]


def test_advice_ends_when_most_pages_are_hits(node: ServedNode) -> None:
    visit(node, "cached", ["/a"], "sessionid=1", 20)
    wait_for_advice(node, "sessionid", "cached")
    visit(node, "cached", ["/css.php", "/admin/"], count=40)
    assert [each["requests"] for each in read_advice(node, "cached")] == [20]
    cache(node, "cached", ["/a"])
    visit(node, "cached", ["/a"], count=60)
    assert not read_advice(node, "cached")


@pytest.mark.slow
@pytest.mark.parametrize("line", [b"Cache-Control: private", b"Set-Cookie: a=1"])
def test_advice_ends_when_the_origin_is_corrected(
    cluster: Cluster, node: ServedNode, line: bytes
) -> None:
    path = f"/corrected-{line[:3].decode()}"
    lines = [b"Content-Type: text/html", b"Vary: Accept-Language", line]
    cluster.origin.responses[path.encode()] = lambda sent: sent.respond(b"page", *lines)
    visit(node, "corrected", [path], count=30)
    wait_for_advice(node, "About 30 requests", "corrected")
    lines[-1] = b"Cache-Control: max-age=600"
    wait_until(lambda: visit(node, "corrected", [path], count=1) == 1, "a hit")
    assert not read_advice(node, "corrected")


@pytest.mark.slow
def test_one_client_neither_joins_a_rule_nor_displaces_the_evidence(tmp_path: Path) -> None:
    # On the shared node, the flood could fill a sampling bucket that another test uses.
    with revision_cluster(tmp_path, 1) as cluster:
        start(cluster)
        node = cluster.nodes[1]
        cache(node, "flood", PAGES)
        visit(node, "flood", PAGES[:2], "theme=1", 70)
        visit(node, "flood", PAGES[:2] * 20, "invented=1", 1)
        for n in range(200):
            visit(node, "flood", [f"/{n}"], f"name{n}=1", 1)
        assert wait_for_advice(node, "140 of 140", "flood")["fix"]["values"] == ["theme"]
        assert "client addresses: 1)" in wait_for_advice(node, "invented", "flood")["evidence"]


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_samples_and_vetoes_of_three_nodes_are_combined(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with revision_cluster(tmp_path, 3) as cluster:
        start(cluster)
        request(cluster.nodes[3].edge, "POST", "/login", b"", {"Host": "attack"})
        for number, node in cluster.nodes.items():
            cache(node, "theme", PAGES[:2])
            visit(node, "theme", PAGES[:2], "theme=1", 4)
            if number < 3:
                visit(node, "attack", PAGES[:2], "shop=1")
        wait_for_advice(cluster.nodes[1], "the origin sets `shop`", "attack")
        follow(node, "theme", wait_for_advice(node, "24 of 24", "theme")["fix"])
        for each in cluster.nodes.values():
            cache(each, "theme", ["/a"], Cookie="theme=1")

        visit(node, "files", FILES, "shop={n}")
        wait_for_advice(node, "'rule': 'public_paths'", "files")
        cluster.kill(2)
        capsys.readouterr()
        main(["doctor", "--admin", str(node.admin)])
        output = capsys.readouterr().out
        assert "the samples of node 2 are missing" in output and "public_paths =" not in output


@pytest.mark.slow
@pytest.mark.needs("chromium")
async def test_dashboard_shows_the_diff_and_adds_the_confirmed_rule(node: ServedNode) -> None:
    cache(node, "web", PAGES)
    visit(node, "web", PAGES, "theme=1")
    wait_for_advice(node, "24 of 24", "web")
    async with browser.open_browser() as chromium:
        page = await browser.open_page(chromium, browser.make_login_link(node))
        summary = page.get_by_label("Site web", exact=True)
        await expect(summary).to_contain_text("The caching advice offers a rule")
        await summary.get_by_role("link", name="Details").click()
        row = page.get_by_label("Caching advice").locator("li", has_text="web:")
        await row.get_by_role("button", name="Review the rule").click()
        await page.get_by_text('+remove_cookies = ["theme"]').wait_for()
        assert not await browser.find_accessibility_violations(page)
        await page.get_by_role("button", name="Add the rule").click()
        await page.get_by_text("Pushed a revision for site web").wait_for()
    wait_until(lambda: visit(node, "web", ["/a"], "theme=1", 1), "a hit")
