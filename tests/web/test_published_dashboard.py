"""An operator uses the dashboard under its own host name, with a certificate from Pebble."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from neuro.cli.main import main
from tests.support import https
from tests.support.certificate_files import write
from tests.support.dashboard_site import HOST
from tests.support.node_process import request, served, wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.ports import reserve_ports
from tests.support.revisions import running_origin
from tests.web import browser as web
from tests.web import site_form

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.node_process import ServedNode

pytestmark = [pytest.mark.slow, pytest.mark.needs("chromium", *PROGRAMS)]

NEW_HOST = "www.example.org"


def run_ctl(node: ServedNode, *args: str) -> None:
    assert main(["ctl", *args, f"--admin={node.admin}", "--timeout=60s"]) == 0


def has_trusted_certificate(node: ServedNode, root: Path) -> bool:
    with contextlib.closing(https.NamedConnection(node.edge, HOST, root)) as connection:
        try:
            connection.connect()
        except ssl.SSLError:
            return False
    return True


async def test_operator_logs_in_adds_a_site_and_stays_logged_in_until_a_revocation(
    tmp_path: Path,
) -> None:
    edge_port, admin_port = reserve_ports(2)
    args = ("--edge", f"127.0.0.1:{edge_port}", "--admin", f"127.0.0.1:{admin_port}")
    with (
        running_pebble(tmp_path / "pebble", http_port=edge_port, tls_port=edge_port) as pebble,
        running_origin() as origin,
        contextlib.ExitStack() as running,
    ):
        root = write(tmp_path / "root.pem", pebble.read_root())
        https.write_config(tmp_path, pebble, "acme")
        node = running.enter_context(served(tmp_path, *args))
        run_ctl(node, "site", "add", HOST, "dashboard")
        wait_until(lambda: has_trusted_certificate(node, root), "Pebble has issued a certificate")
        trust = f"--ignore-certificate-errors-spki-list={web.find_key_digest(node.edge, HOST)}"
        async with web.open_browser(
            trust, f"--host-resolver-rules=MAP {HOST} 127.0.0.1"
        ) as browser:
            link = web.make_login_link(node)
            assert link.startswith(f"https://{HOST}:{edge_port}/#code=")
            page = await web.open_page(browser, link)
            errors = web.collect_errors(page)
            await page.get_by_text("This site serves the dashboard").wait_for()
            await page.get_by_role("link", name="Add a site").click()
            await site_form.enter_site(page, NEW_HOST, origin.url)
            await site_form.add_site(page, NEW_HOST)
            assert request(node.edge, "GET", "/", headers={"Host": NEW_HOST})[0] == 308
            rows = node.get_private_json("/api/v1/objects")["rows"]
            assert HOST not in str(rows)

            running.close()  # This kills the node.
            await page.locator(".badge.lost").wait_for()
            node = await asyncio.to_thread(running.enter_context, served(tmp_path, *args))
            await page.locator(".badge.live").wait_for()
            await page.get_by_role("button", name="Log out").wait_for()

            login_page = page.get_by_role("heading", name="Log in")
            run_ctl(node, "dashboard", "--revoke")
            await login_page.wait_for()
            await expect(page.get_by_text(NEW_HOST)).to_have_count(0)

            await page.goto(web.make_login_link(node))
            await page.locator(".badge.live").wait_for()
            assert len(await page.context.cookies()) == 1
            await web.press(page, "Log out")
            await login_page.wait_for()
            assert not await page.context.cookies()
            assert not errors
