"""The caching advice for DokuWiki, Wagtail, django-oscar and Gitea, with and without an attacker."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import re
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from tests.applications.harness import PASSWORD, Site, is_hit, open_site
from tests.applications.other_sites import start_django, start_dokuwiki, start_gitea
from tests.support.advice import follow, read_advice, roll_back, wait_for_advice
from tests.support.node_process import DEADLINE_S, request, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from playwright.async_api import Browser, Response

pytestmark = pytest.mark.slow

WIKI_PAGES = [f"/doku.php?id={name}" for name in ("start", "wiki:welcome", "wiki:dokuwiki")]
WAGTAIL_PAGES = ["/a/", "/b/", "/c/"]
PERSONAL = re.compile("alice|logout_link")
_serials = itertools.count()


@contextlib.contextmanager
def open_client(site: Site, **cookies: str) -> Iterator[httpx.Client]:
    """Yield a client on 127.0.0.1 that keeps its cookies."""
    url = f"http://{site.node.edge}"
    with httpx.Client(base_url=url, verify=False, cookies=cookies, timeout=DEADLINE_S) as client:
        yield client


def browse(site: Site, paths: Sequence[str], **cookies: str) -> float:
    """Request the paths as one client, and return the hit ratio."""
    with open_client(site, **cookies) as client:
        return sum(is_hit(client.get(path)) for path in paths) / len(paths)


def read_fixes(site: Site) -> list[Any]:
    return [advice["fix"] for advice in read_advice(site.node) if advice["fix"]]


def submit(client: httpx.Client, path: str, fields: dict[str, str]) -> None:
    tokens = re.findall(r'name="(\w*csrf\w*)" value="([^"]+)"', client.get(path).text)
    assert client.post(path, data=dict(tokens) | fields).status_code in (302, 303)


def attack(site: Site, paths: Sequence[str], names: Sequence[str]) -> list[Any]:
    """Send invented sessions before any user has logged in, and return the offered rules."""
    offered = []
    for name in names:
        for n, path in itertools.product(range(9), paths):
            headers = {"Cookie": f"{name}={n % 2}"} if n else {}
            request(site.node.edge, "GET", path, headers=headers, client=f"127.0.3.{n + 1}")
        wait_for_samples(site, paths[0])
        offered += [fix for fix in read_fixes(site) if fix not in offered]
    return offered


def wait_for_samples(site: Site, page: str) -> None:
    """Wait until all earlier samples have arrived, by sending more until the advice counts them."""

    def count_markers() -> int:
        found = read_advice(site.node)
        return sum(advice["requests"] for advice in found if "`authorization`" in advice["text"])

    def has_new_marker() -> bool:
        # A sample with credentials has its own cause, and is never compared.
        request(site.node.edge, "GET", add_query(page), headers={"Authorization": "Marker"})
        return count_markers() > before

    before = count_markers()
    wait_until(has_new_marker, "the samples", poll_s=0.1)


def add_query(path: str) -> str:
    """Return a URL for the same page that is not cached yet."""
    return f"{path}{'&' if '?' in path else '?'}n={next(_serials)}"


def check_privacy(site: Site, paths: Sequence[str], log_in: Callable[[httpx.Client], None]) -> None:
    """Check that alice's responses reach no other client, even with the worst possible rules."""
    with open_client(site, theme="dark") as alice:
        log_in(alice)
        cookies = {cookie.name: cookie.value or "" for cookie in alice.cookies.jar}

    def is_personal(url: str, sent: dict[str, str]) -> bool:
        # With a new jar for each request, no response can end alice's session.
        with open_client(site, **sent) as client:
            return bool(PERSONAL.search(client.get(url).text))

    def check(*, is_logged_in: bool) -> None:
        for url in map(add_query, paths):
            assert is_personal(url, cookies) == is_logged_in, url
            for others in ({}, {"theme": "dark"}, dict.fromkeys(cookies, "1")):
                assert not is_personal(url, others), url

    check(is_logged_in=True)
    for rule, values in (("remove_cookies", sorted(cookies)), ("public_paths", ["/*"])):
        follow(site.node, "default", {"rule": rule, "values": values})
        check(is_logged_in=False)
        roll_back(site.node)
        check(is_logged_in=True)


async def load_wiki(site: Site, browser: Browser, *, reloads: bool = False) -> list[Response]:
    """Open the pages in a new profile, and return all subresources that the node has served."""
    responses: dict[object, Response] = {}

    def record(response: Response) -> None:
        # The browser's own cache repeats the headers of the first response.
        if response.request.resource_type != "document" and "cache-status" in response.headers:
            responses.setdefault((response.url, str(response.headers)), response)

    async with await browser.new_context(base_url=f"http://{site.host}") as context:
        page = await context.new_page()
        page.on("response", record)
        for path in WIKI_PAGES:
            await page.goto(path, wait_until="networkidle")
        if reloads:  # A route disables the browser's cache, like Shift+Reload.
            await page.route("**/unused", lambda route: route.abort())
            for path in WIKI_PAGES:
                await page.goto(path, wait_until="networkidle")
    return list(responses.values())


def list_misses(responses: Sequence[Response]) -> list[str]:
    misses = [reply.url for reply in responses if "; hit" not in reply.headers["cache-status"]]
    print(f"{len(misses)} of {len(responses)} assets were not hits:", *misses)
    return misses


@pytest.mark.needs("chromium")
async def test_dokuwiki_assets_become_hits_with_one_browser(browser: Browser) -> None:
    with open_site("php") as site:
        start_dokuwiki(site)
        assets = await load_wiki(site, browser, reloads=True)
        assert len(list_misses(assets)) == len(assets)
        wait_for_samples(site, WIKI_PAGES[0])
        follow(site.node, "default", wait_for_advice(site.node, "marks them `public`")["fix"])
        # The revision has discarded the samples.
        await load_wiki(site, browser, reloads=True)
        wait_for_samples(site, WIKI_PAGES[0])
        follow(site.node, "default", wait_for_advice(site.node, "like static files")["fix"])
        # A copy from the same second as the revision may be older, so it is fetched once more.
        for _ in range(2):
            await load_wiki(site, browser)
        assets = await load_wiki(site, browser)
        misses = list_misses(assets)
        # The task runner is a beacon, and the application checks the permissions of each media file.
        assert all(re.search(r"/(taskrunner|fetch)\.php", url) for url in misses)
        beacons = sum("taskrunner" in url for url in misses)
        assert (len(assets) - len(misses)) / (len(assets) - beacons) > 0.9


def test_dokuwiki_pages_and_protected_media_are_not_shared() -> None:
    with open_site("php") as site:
        start_dokuwiki(site)
        private = ["/doku.php?id=secret:a", "/doku.php/x.css?id=start"]
        private += [f"/lib/exe/fetch.php{end}?media=secret:a.png" for end in ("", "/x.png")]
        public = [path.replace("secret:a.png", "wiki:dokuwiki-128.png") for path in private]
        login_cookie = "DW" + hashlib.md5(f"/{site.node.edge.port}".encode()).hexdigest()
        assert not attack(site, [WIKI_PAGES[0], *public], ["DokuWiki", login_cookie])
        assert "cannot be shared" in wait_for_advice(site.node, "'private'")["action"]
        fields = {"do": "login", "u": "alice", "p": PASSWORD}
        check_privacy(site, private, lambda c: submit(c, WIKI_PAGES[0], fields))


def test_wagtail_pages_become_hits_with_a_theme_cookie() -> None:
    def log_in(client: httpx.Client) -> None:
        submit(client, "/admin/login/", {"username": "alice", "password": PASSWORD})

    with open_site("django") as site:
        start_django(site, "wagtail")
        # The sitemap names another host, so only links publish the pages.
        template = site.folder / "wagtailcore/page.html"
        links = "".join(f'<a href="{path}">Page</a>' for path in (*WAGTAIL_PAGES, "/new/"))
        template.write_text(template.read_text() + links)
        site.wait_for_link("/new/")
        assert browse(site, WAGTAIL_PAGES * 7, theme="dark") == 0
        wait_for_advice(site.node, "Open `/a/`, `/b/`, `/c/` in a private window")
        browse(site, WAGTAIL_PAGES * 2)  # The second view of a page stores it.
        browse(site, WAGTAIL_PAGES, theme="dark")
        fix = wait_for_advice(site.node, "The cookie `theme` did not change 24 of 24")["fix"]
        follow(site.node, "default", fix)
        # The new rule makes all copies outdated, so each page is stored again.
        assert browse(site, [*WAGTAIL_PAGES, "/new/"] * 40, theme="dark") > 0.9
        private = ["/a/", "/documents/1/secret.png"]
        # Django deletes an invalid session cookie, which shows that the origin uses it.
        assert not attack(site, WAGTAIL_PAGES + private, ["sessionid", "shop"])
        check_privacy(site, private, log_in)


def test_oscar_pages_with_a_csrf_token_are_not_shared() -> None:
    with open_site("django") as site:
        start_django(site, "oscar")
        pages = ["/catalogue/", "/catalogue/book_1/", "/offers/", "/basket/"]
        assert not attack(site, pages, ["shop", "oscar_history", "oscar_open_basket"])
        action = wait_for_advice(site.node, "CSRF token")["action"]
        assert "cannot be shared while the origin also sets a cookie" in action
        fields = {"login-username": "alice@example.org", "login-password": PASSWORD}
        fields["login_submit"] = "1"
        private = [*pages, "/accounts/profile/"]
        check_privacy(site, private, lambda c: submit(c, "/accounts/login/", fields))


def test_gitea_pages_and_raw_files_are_not_shared() -> None:
    with open_site("") as site:
        start_gitea(site)
        private = ["/user/settings", "/owner/secret/raw/branch/main/a.svg"]
        public = ["/", "/explore/repos", "/owner/open", "/owner/open/raw/branch/main/a.svg"]
        assert not attack(site, public + private, ["forge"])
        assert "cannot be shared" in wait_for_advice(site.node, "'private'")["action"]
        fields = {"user_name": "owner", "password": PASSWORD}
        check_privacy(site, private, lambda c: submit(c, "/user/login", fields))
