"""Debian's MediaWiki behind Apache with SQLite, in a browser."""

from __future__ import annotations

import asyncio
import itertools
import re
from typing import TYPE_CHECKING

import httpx
import pytest

from neuro.features.advice.fixes import MEDIAWIKI_DIRECTIVES, make_fix
from tests.applications.harness import Site, is_hit, read
from tests.applications.mediawiki_site import LONG_PASSWORD, install_stock, maintain
from tests.support.node_process import DEADLINE_S, wait_until
from tests.support.program import PROGRAM

if TYPE_CHECKING:
    from playwright.async_api import Browser, Page

pytestmark = pytest.mark.slow

TITLE = "Caf%C3%A9_(Paris)"
ARTICLE = f"/wiki/{TITLE}"
HISTORY = f"/index.php?title={TITLE}&action=history"
DATABASE = "database/my_wiki.sqlite"


def install(site: Site) -> None:
    install_stock(site, "$wgJobRunRate = 0;" + "".join(site.paste("php")))
    maintain(site, "createAndPromote.php", "Bob", LONG_PASSWORD)


async def log_in(site: Site, browser: Browser, name: str) -> Page:
    page = await site.open(browser, "/index.php?title=Special:UserLogin")
    await page.fill("#wpName1", name)
    await page.fill("#wpPassword1", LONG_PASSWORD)
    await page.click("#wpLoginAttempt")
    await page.wait_for_selector("#pt-logout", state="attached")
    return page


async def edit(page: Page, title: str, text: str) -> None:
    await page.goto(f"/index.php?title={title}&action=edit")
    await page.fill("#wpTextbox1", text)
    await page.fill("#wpSummary", f"wrote {text}")
    await page.click("#wpSave")
    await page.wait_for_url("**/wiki/**")


async def delete(page: Page, title: str) -> None:
    await page.goto(f"/index.php?title={title}&action=delete")
    async with page.expect_navigation():
        await page.click("#mw-content-text [type=submit]")


def is_cached_with(site: Site, path: str, text: str) -> bool:
    """Wait until every encoding is a hit, and return whether all responses contained `text`.

    The node compares a new response in the background, and then removes the page's other variants.
    """
    results: list[bool] = []

    def is_cached() -> bool:
        responses = site.visit(path)
        results.extend(each.status_code == 200 and text in each.text for each in responses)
        return all(map(is_hit, responses))

    wait_until(is_cached, f"{path} is cached")
    return all(results)


def wait_for_purge(site: Site, path: str, text: str) -> None:
    """Wait until all clients get `text`. MediaWiki may purge after it has responded to an edit."""
    wait_until(lambda: text in site.fetch(path).text, f"{path} is purged")
    assert is_cached_with(site, path, text)


async def gets_anonymous_copy(site: Site, page: Page) -> bool:
    """Whether a browser gets the same rendering of the article as an anonymous client."""
    request_id = site.fetch(ARTICLE).headers["x-request-id"]
    response = await page.goto(ARTICLE)
    return response is not None and response.headers["x-request-id"] == request_id


async def test_edits_purge_pages_and_users_get_private_pages(site: Site, browser: Browser) -> None:
    install(site)
    people = {name: await log_in(site, browser, name) for name in ("Alice", "Bob")}
    alice, bob = people.values()

    wait_until(lambda: is_hit(site.fetch(ARTICLE)), "the missing article is cached")
    assert site.fetch(ARTICLE).status_code == 404
    await edit(alice, "Template:Hours", "open daily")
    await edit(alice, TITLE, "first words {{Hours}}")
    wait_for_purge(site, ARTICLE, "first words")
    assert is_cached_with(site, HISTORY, "first words")
    tracked = (f"{ARTICLE}?utm_source={number}" for number in itertools.count())
    wait_until(lambda: is_hit(site.fetch(next(tracked))), "tracking parameters are ignored")

    for name, page in people.items():
        await page.goto(ARTICLE)
        assert await page.evaluate("RLCONF.wgUserName") == name
        assert is_cached_with(site, ARTICLE, '"wgUserName":null')
    for path in ("/index.php?title=Special:UserLogin", f"/index.php?title={TITLE}&action=edit"):
        site.unshared(path)

    await edit(bob, TITLE, "second words {{Hours}}")
    wait_for_purge(site, ARTICLE, "second words")
    wait_for_purge(site, HISTORY, "second words")

    await edit(bob, "Template:Hours", "closed on Mondays")
    assert is_cached_with(site, ARTICLE, "open daily")
    maintain(site, "runJobs.php")
    wait_for_purge(site, ARTICLE, "closed on Mondays")

    styles = re.search(r'rel="stylesheet" href="(/load.php.*?)"', site.fetch(ARTICLE).text)
    assert styles is not None
    for path in (styles[1].replace("&amp;", "&"), "/resources/assets/change-your-logo.svg"):
        site.cached(path)
        site.fetch_hit(path, cookie="my_wiki_session=unknown1")

    await alice.goto("/wiki/Special:UserLogout")
    async with alice.expect_navigation():
        await alice.click("#mw-content-text [type=submit]")
    cookies = {each["name"] for each in await alice.context.cookies()}
    assert "my_wikiUserName" in cookies
    # With these cookies, MediaWiki makes a user bypass the cache for 10 s after an edit.
    await alice.context.clear_cookies(name=re.compile("^(UseDC|UseCDNCache)$"))
    # The logout is a hint, so a check may replace the copy between the two requests.
    async with asyncio.timeout(DEADLINE_S):
        while not await gets_anonymous_copy(site, alice):
            await asyncio.sleep(0.1)
    assert "Bob" in await read(bob, ARTICLE)

    site.purge_by_hand()
    assert not is_hit(site.fetch(ARTICLE))


@pytest.mark.parametrize("uses_cdn", [False, True])
def test_message_for_an_address_is_not_shown_to_other_readers(site: Site, uses_cdn: bool) -> None:
    reader = "127.0.7.77"
    trust = "$wgCdnServersNoPurge = ['127.0.0.1'];"
    install_stock(site, "".join(site.paste("php")) if uses_cdn else trust)
    if not uses_cdn:
        rule = make_fix("override_ttl", [MEDIAWIKI_DIRECTIVES])["lines"]
        with (site.folder / "neurocache.toml").open("a") as config:
            config.write("\n".join(["", *rule]))
        site.run(*PROGRAM, "ctl", "config", "reload", f"--admin={site.node.admin}", "--timeout=60s")
    message = f"INSERT INTO user_newtalk (user_id, user_ip) VALUES (0, '{reader}')"
    maintain(site, "sql.php", "--query", message)

    site.fetch("/")  # Its redirect publishes the main page.
    transport = httpx.HTTPTransport(local_address=reader, verify=False)
    with httpx.Client(transport=transport, timeout=DEADLINE_S) as client:
        assert f"User_talk:{reader}" in client.get(f"{site.url}/wiki/Special:Version").text
        assert client.get(f"{site.url}/wiki/Main_Page").status_code == 200
    wait_until(lambda: is_hit(site.fetch("/wiki/Main_Page")), "the page is cached")
    assert not any(reader in page for page in site.cached("/wiki/Main_Page"))


async def test_edits_uploads_and_deletions_reach_the_wiki(site: Site, browser: Browser) -> None:
    install(site)
    alice = await log_in(site, browser, "Alice")
    for text in ("first words", "second words"):
        await edit(alice, "Notes", text)
        assert site.query(DATABASE, "SELECT old_text FROM text ORDER BY old_id")[-1] == text
    authors = """SELECT actor_name FROM revision, actor, page
        WHERE rev_actor = actor_id AND rev_page = page_id AND page_title = 'Notes'"""
    assert site.query(DATABASE, authors) == ["Alice", "Alice"]
    wait_for_purge(site, "/wiki/Notes", "second words")

    image = await alice.screenshot(path=site.folder / "Screen.png")
    await alice.goto("/wiki/Special:Upload")
    await alice.set_input_files("#wpUploadFile", site.folder / "Screen.png")
    # A click could miss the button, which moves when the preview appears.
    async with alice.expect_navigation():
        await alice.press("[name=wpUpload]", "Enter")
    assert alice.url.endswith("/File:Screen.png"), await alice.inner_text("#mw-content-text")
    assert (site.www / "images/Screen.png").read_bytes() == image
    wait_until(lambda: is_hit(site.fetch("/images/Screen.png")), "the file is cached")

    await delete(alice, "Notes")
    await delete(alice, "File:Screen.png")
    assert site.query(DATABASE, "SELECT page_title FROM page") == ["Main_Page"]
    assert not (site.www / "images/Screen.png").exists()
    wait_until(lambda: site.fetch("/wiki/Notes").status_code == 404, "the page is purged")
    wait_until(lambda: site.fetch("/images/Screen.png").status_code == 404, "the file is purged")
