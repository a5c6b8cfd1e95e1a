"""Debian's WordPress behind Apache with MariaDB, in a browser."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import httpx
import pytest

from tests.applications.harness import LONG_S, PASSWORD, Site, is_hit, read, stop
from tests.applications.wordpress_site import install
from tests.support.node_process import SLOW_POLL_S, wait_until

if TYPE_CHECKING:
    from playwright.async_api import Browser, Page

pytestmark = pytest.mark.slow

POST = "/hello-world/"
CATEGORY = "/category/uncategorized/"
SAVE = """async () => {
    wp.data.dispatch('core/editor').editPost({title: 'Second title'});
    await wp.data.dispatch('core/editor').savePost();
}"""
STATE = """<?php
require 'wp-load.php';
echo json_encode([
    'post' => get_post($_GET['id']),
    'files' => array_map(fn($file) => bin2hex(file_get_contents(get_attached_file($file->ID))),
        get_posts(['post_type' => 'attachment', 'post_status' => 'any'])),
    'passwords' => count(WP_Application_Passwords::get_user_application_passwords(1)),
]);
"""
EDITOR = "wp.data.select('core/editor')"
INSERT_IMAGE = """() => {
    wp.data.dispatch('core/preferences').set('core/edit-post', 'welcomeGuide', false);
    wp.data.dispatch('core/editor').editPost({title: 'First title', slug: 'new'});
    wp.data.dispatch('core/block-editor').insertBlocks(wp.blocks.createBlock('core/image'));
}"""
PASSWORDS = "path: '/wp/v2/users/1/application-passwords'"


async def log_in(site: Site, browser: Browser, name: str) -> Page:
    page = await site.open(browser, "/wp-login.php")
    # Typing is unreliable, because a script moves the focus shortly after the page loads.
    await page.evaluate(
        "([name, word]) => { user_login.value = name; user_pass.value = word }", [name, PASSWORD]
    )
    await page.click("#wp-submit")
    await page.wait_for_selector("#wpadminbar")
    return page


async def test_editors_get_private_pages_and_anonymous_clients_share_the_cache(
    site: Site, browser: Browser
) -> None:
    database = install(site)
    site.wait_for_link(POST)
    people = {name: await log_in(site, browser, name) for name in ("alice", "bob")}
    for name, page in people.items():
        assert f"Howdy, {name}" in await read(page, POST)
        assert "Howdy" not in site.shared(POST)
    for path in ("/wp-login.php", "/wp-admin/", "/wp-admin/admin-ajax.php", "/wp-cron.php"):
        assert "alice" not in site.unshared(path)

    friend = await site.open(browser, "/locked/")
    await friend.fill("[name=post_password]", PASSWORD)
    await friend.keyboard.press("Enter")
    await friend.wait_for_selector("text=for friends")
    assert "for friends" not in "".join(response.text for response in site.visit("/locked/"))

    alice, pages = people["alice"], (POST, "/", "/feed/")
    assert all("Hello world!" in site.shared(path) for path in pages)
    await alice.goto("/wp-admin/post.php?post=1&action=edit")
    await alice.wait_for_function("window.wp?.data?.select('core/editor').getCurrentPostId()")
    await alice.evaluate(SAVE)
    assert all("Second title" in site.shared(path) for path in pages)

    # The plugin of this test does not purge the category, so a check must find its change.
    wait_until(
        lambda: all("Second title" in each.text for each in site.visit(CATEGORY)),
        "the category is current",
        poll_s=SLOW_POLL_S,
    )
    others = (*pages, CATEGORY)
    assert "First name" in site.unshared("/wp-json/")
    assert all("First name" in site.shared(path) for path in others)
    await alice.goto("/wp-admin/options-general.php")
    await alice.fill("#blogname", "Second name")
    await alice.click("#submit")
    await alice.wait_for_selector("text=Settings saved")
    assert all("Second name" in site.shared(path) for path in others)

    await alice.goto(await alice.get_attribute("#wp-admin-bar-logout a", "href") or "")
    response = await alice.goto(POST)
    assert response is not None and "; hit" in response.headers["cache-status"]
    assert "Howdy, bob" in await read(people["bob"], POST)

    site.purge_by_hand()
    assert not is_hit(site.fetch(POST))
    site.shared(POST)
    stop(database)
    assert site.fetch("/never-seen/").status_code == 500
    assert "Second title" in site.fetch(POST).text
    assert site.fetch(POST, "PURGE", neurocache_purge_soft="1").status_code == 200
    assert site.fetch(POST).status_code == 500


async def test_block_editor_creates_uploads_edits_and_trashes(site: Site, browser: Browser) -> None:
    site.write("www/state.php", STATE)
    install(site)
    page = await log_in(site, browser, "alice")
    await page.goto("/wp-admin/post-new.php")
    await page.wait_for_selector(".edit-post-visual-editor")
    post_id = await page.evaluate(f"{EDITOR}.getCurrentPostId()")

    def read_origin() -> Any:
        url = f"http://127.0.0.1:{site.port}/state.php?id={post_id}"
        return httpx.get(url, timeout=LONG_S, trust_env=False).json()

    await page.evaluate(INSERT_IMAGE)
    # Newer versions of WordPress show the blocks in a frame.
    frame = "iframe[name=editor-canvas]"
    await page.wait_for_selector(f"{frame}, .wp-block-image")
    canvas = page.frame_locator(frame) if await page.locator(frame).count() else page
    image = site.www / "wp-admin/images/wordpress-logo.png"
    await canvas.locator(".wp-block-image input[type=file]").set_input_files(image)
    await page.wait_for_function(f"{EDITOR}.getEditedPostContent().includes('wp-image-')")
    await page.click(".editor-post-publish-panel__toggle")
    await page.click(".editor-post-publish-panel .editor-post-publish-button")
    await page.wait_for_selector(".post-publish-panel__postpublish")
    state = read_origin()
    assert (state["post"]["post_status"], state["post"]["post_title"]) == ("publish", "First title")
    assert image.name in state["post"]["post_content"]
    assert state["files"] == [image.read_bytes().hex()]
    assert "First title" in site.shared("/new/")

    await page.evaluate(SAVE)
    assert read_origin()["post"]["post_title"] == "Second title"
    assert "Second title" in site.shared("/new/")

    # The editor's API client sends DELETE as a POST with X-HTTP-Method-Override.
    await page.evaluate(f"wp.apiFetch({{{PASSWORDS}, method: 'POST', data: {{name: 'app'}}}})")
    assert read_origin()["passwords"] == 1
    await page.evaluate(f"wp.apiFetch({{{PASSWORDS}, method: 'DELETE'}})")
    assert read_origin()["passwords"] == 0

    async with page.expect_response(
        lambda response: response.request.headers.get("x-http-method-override") == "DELETE"
    ):
        await page.evaluate("void wp.data.dispatch('core/editor').trashPost()")
    assert read_origin()["post"]["post_status"] == "trash"
