"""Django with its admin, in a browser."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from neuro.util.units import Address
from tests.applications.harness import HERE, PASSWORD, Site, is_hit, read, upload
from tests.support.node_process import request, wait_until

if TYPE_CHECKING:
    from playwright.async_api import Browser, Page

pytestmark = pytest.mark.slow

STYLE = "/static/admin/css/base.css"
PAGES = "SELECT content FROM django_flatpage"
SESSIONS = "SELECT count(*) FROM django_session"


async def log_in(site: Site, browser: Browser, name: str) -> Page:
    page = await site.open(browser, "/admin/")
    await page.fill("#id_username", name)
    await page.fill("#id_password", PASSWORD)
    await page.click("[type=submit]")
    await page.wait_for_selector("#user-tools")
    return page


@pytest.mark.needs("chromium")
async def test_editors_get_private_pages_and_anonymous_clients_share_the_cache(
    site: Site, browser: Browser
) -> None:
    settings, purge = site.paste("python")
    site.write("pasted_settings.py", settings)
    site.write("pasted_purge.py", purge)
    site.start(sys.executable, HERE / "django_site.py", str(site.port), PASSWORD)
    site.wait_for_link("/news/")
    alice, bob = await log_in(site, browser, "alice"), await log_in(site, browser, "bob")
    assert site.query("site.db", SESSIONS) == [2]
    for path in ("/news/", "/stated/"):
        assert "hello alice" in await read(alice, path)
        assert "anonymous: first words" in site.shared(path)
        assert "hello bob" in await read(bob, path)
    site.fetch_hit("/news/?utm_source=mail", cookie="_ga=1")
    assert "Ja, hello" in site.shared("/news/", cookie="django_language=de")
    assert "Oui, hello" in site.shared("/news/", accept_language="fr")
    assert "csrfmiddlewaretoken" in site.unshared("/form/", cookie="csrftoken=" + "a" * 32)
    # A new token would invalidate the forms in the visitor's other tabs.
    token = "csrftoken=" + "a" * 32
    assert site.fetch("/form/", cookie=token).headers["set-cookie"].startswith(token)
    assert "alice" not in site.unshared("/admin/")

    await alice.goto("/admin/flatpages/flatpage/1/change/")
    await alice.fill("#id_content", "second words")
    await alice.click("[name=_save]")
    await alice.wait_for_selector(".messagelist .success")
    assert site.query("site.db", PAGES) == ["second words"]
    assert "Yes, hello\nanonymous: second words" in site.shared("/news/")

    await alice.click("#logout-form button")
    await alice.wait_for_selector("text=Log in again")
    assert site.query("site.db", SESSIONS) == [1]
    assert "anonymous: second words" in await read(alice, "/news/")
    assert "bob: second words" in await read(bob, "/news/")

    assert await upload(bob, "/form/") == (site.folder / "bob.upload").read_bytes()
    await bob.goto("/admin/flatpages/flatpage/1/delete/")
    await bob.click("#content [type=submit]")
    await bob.wait_for_selector(".messagelist .success")
    assert site.query("site.db", PAGES) == []
    assert site.fetch("/news/").status_code == 404

    assert (
        request(Address("127.0.0.1", site.port), "GET", STYLE, headers={"Host": "localhost"})[0]
        == 404
    )
    assert await bob.evaluate("getComputedStyle(document.body).getPropertyValue('--primary')")
    assert {each.text for each in site.visit(STYLE)} == {(site.www / STYLE[1:]).read_text()}
    wait_until(lambda: is_hit(site.fetch(STYLE, cookie="who=unknown1")), "a hit with a session")
    site.purge_by_hand()
    assert not is_hit(site.fetch(STYLE))
