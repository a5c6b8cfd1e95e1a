"""A PHP site with sessions behind Apache, in a browser."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from tests.applications.harness import Site, read, upload

if TYPE_CHECKING:
    from playwright.async_api import Browser, Page

pytestmark = pytest.mark.slow

INDEX = """<?php
require 'pasted.php';
if (isset($_POST['name'])) { session_start(); $_SESSION['name'] = $_POST['name']; }
if (isset($_POST['text'])) { file_put_contents('../text', $_POST['text']); purge('/?page=*'); }
if (isset($_POST['leave'])) { session_destroy(); $_SESSION = []; setcookie(session_name(), '', 1); }
if ($_FILES) move_uploaded_file($_FILES['file']['tmp_name'], "../$_SESSION[name].upload");
if (isset($_POST['delete'])) unlink("../$_SESSION[name].upload");
echo 'hello ', $_SESSION['name'] ?? 'anonymous', ': ', file_get_contents('../text');
foreach (['name', 'text', 'delete', 'leave'] as $field)
    echo "<form method=post><input name=$field></form>";
echo '<form method=post enctype=multipart/form-data>';
echo '<input type=file name=file><button id=upload>Upload</button></form>';
echo '<a href="/?page=1">Next</a><a href="/avatar.php">Avatar</a><a href="/cart.php">Cart</a>';
echo '<!--', str_repeat('long ', 300), '-->';
"""
# Like scripts that serve images, this omits PHP's default `no-store`.
AVATAR = """<?php
session_cache_limiter('');
require 'pasted.php';
header('Content-Type: image/svg+xml');
echo '<svg xmlns="http://www.w3.org/2000/svg"><text>';
echo $_SESSION['name'] ?? 'anonymous', '</text></svg>';
"""


async def send(page: Page, field: str, value: str) -> None:
    await page.goto("/")
    await page.fill(f"[name={field}]", value)
    async with page.expect_navigation():
        await page.keyboard.press("Enter")


async def test_sessions_are_isolated_and_anonymous_clients_share_the_cache(
    site: Site, browser: Browser
) -> None:
    site.write("text", "first words")
    site.write("www/pasted.php", "<?php\n" + "".join(site.paste("php")))
    site.write("www/index.php", INDEX)
    site.write("www/avatar.php", AVATAR)
    site.write("www/cart.php", "<?php session_start(); echo 'a cart';")
    site.write("www/assets/site.css", "p { margin: 0 }\n" * 100)
    site.start_apache()
    site.wait_for_link("/?page=1")
    people = {name: await site.open(browser, "/") for name in ("alice", "bob")}
    for name, page in people.items():
        await send(page, "name", name)
        assert any(name in file.read_text() for file in site.folder.glob("sess_*"))
        for path, read_as_guest in (("/?page=1", site.shared), ("/avatar.php", site.unshared)):
            await page.goto(path)
            assert name in await page.content()
            assert "anonymous" in read_as_guest(path)
    assert "a cart" in site.unshared("/cart.php")

    await send(people["alice"], "text", "second words")
    assert (site.folder / "text").read_text() == "second words"
    assert "anonymous: second words" in site.shared("/?page=1")

    assert await upload(people["bob"], "/") == (site.folder / "bob.upload").read_bytes()
    await send(people["bob"], "delete", "now")
    assert not (site.folder / "bob.upload").exists()

    await send(people["alice"], "leave", "now")
    response = await people["alice"].goto("/?page=1")
    # The request uses the cache again, although the background checks may have expired the page.
    assert response is not None and re.search("; (hit|fwd=stale)", response.headers["cache-status"])
    assert "anonymous: second words" in await response.text()
    assert "bob: second words" in await read(people["bob"], "/?page=1")

    site.shared("/assets/site.css")
    site.fetch_hit("/assets/site.css", cookie="PHPSESSID=unknown1")
    site.write("www/assets/site.css", "p { margin: 1em }")
    site.purge_by_hand()
    assert site.shared("/assets/site.css") == "p { margin: 1em }"
