"""A new user goes from `neurocache serve --id 1` to public HTTPS with only the dashboard.

The scenario runs in its own network namespace, so every command is pasted unchanged, with the real
ports. The test supplies only the ACME server and the DNS record. `TEST_PROGRAM` selects a binary.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from playwright.async_api import expect

from neuro.util.units import Address
from tests.support.node_process import DEADLINE_S, clean_environment, request, wait_until
from tests.support.pebble import running_pebble
from tests.support.program import PROGRAM
from tests.support.repository import ROOT
from tests.support.revisions import running_origin
from tests.web import browser as web
from tests.web import site_form

if TYPE_CHECKING:
    from collections.abc import Iterator

    from playwright.async_api import Page

    from tests.support.pebble import Pebble
    from tests.support.recording_origin import RecordingOrigin

pytestmark = [
    pytest.mark.root,
    *map(pytest.mark.needs, ("chromium", "curl", "ip", "pebble", "sysctl")),
    pytest.mark.real_deadlines,
]

HOST, PUBLIC_ADDRESS = "www.example.org", "93.184.216.34"
ADMIN, EDGE = Address("127.0.0.1", 9001), Address("127.0.0.1", 8080)
NETWORK = f"""ip link set lo up && ip address add {PUBLIC_ADDRESS} dev lo &&
mount --bind "$0/hosts" /etc/hosts && exec "$@" "$0"
"""


class Terminal:
    """The shell of a user who needs `sudo` for anything that involves ports below 1024."""

    def __init__(self, home: Path, pebble: Pebble) -> None:
        self.home = home
        (home / "roots.pem").write_bytes(pebble.read_root())
        for name, command in (("neurocache", shlex.join(PROGRAM)), ("sudo", "")):
            (home / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            (home / name).chmod(0o755)
        self._environment = clean_environment() | {
            "PATH": f"{home}:{os.environ['PATH']}:/usr/sbin",
            "XDG_DATA_HOME": str(home / "data"),
            "NEUROCACHE_CACHE_SIZE": "64MiB",  # The default would allocate 2 GiB.
            "no_proxy": "*",
            "CURL_CA_BUNDLE": str(home / "roots.pem"),
            "NEUROCACHE_HTTPS_ACME_DIRECTORY": pebble.directory_url,
            "NEUROCACHE_HTTPS_ACME_CA_FILE": str(pebble.ca_file),
        }
        self._environment.pop("STATE_DIRECTORY", None)

    def run(self, command: str) -> str:
        return subprocess.check_output(
            ["sh", "-c", command], cwd=self.home, env=self._environment, text=True
        )

    @contextlib.contextmanager
    def serve(self, command: str) -> Iterator[None]:
        def is_ready() -> bool:
            assert process.poll() is None, command
            with contextlib.suppress(OSError):
                return request(ADMIN, "GET", "/readyz")[0] == 200
            return False

        args = [
            "setpriv",
            "--bounding-set=-net_bind_service",
            "--inh-caps=-net_bind_service",
            "sh",
            "-c",
            f"exec {command}",
        ]
        process = subprocess.Popen(args, cwd=self.home, env=self._environment)
        try:
            wait_until(is_ready, "the node is ready")
            yield
        finally:
            process.send_signal(signal.SIGINT)
            process.wait(DEADLINE_S)


async def add_site(page: Page, host: str, origin: str, recipe: str = "") -> None:
    await page.get_by_role("link", name="Add a site").click()
    await site_form.enter_site(page, host, origin)
    if recipe:
        await page.get_by_role("radio", name=re.compile(f"^{recipe}")).check()
    await web.press(page, "Review and add")
    await apply(page)
    await page.get_by_role("heading", name=host, exact=True).wait_for()


async def apply(page: Page) -> None:
    await page.get_by_label("Skip the origin check").check()
    await web.press(page, "Apply")


async def get_hit(page: Page, terminal: Terminal) -> None:
    command = await page.get_by_label("Get a cache hit").get_by_text("curl -").inner_text()
    wait_until(lambda: "; hit" in terminal.run(command), "a hit")


async def warm_and_purge(page: Page, origin: RecordingOrigin) -> None:
    def is_hit(path: str) -> bool:
        return (
            "; hit"
            in request(EDGE, "GET", path, headers={"Host": "localhost:8080"})[1]["cache-status"]
        )

    async def purge() -> None:
        await web.press(page, "Dry run")
        await page.get_by_role("button", name=re.compile(r"^Purge \d")).click()
        await page.get_by_text(re.compile(r"^Purge \d+ applied")).wait_for()
        assert not await web.find_accessibility_violations(page)
        await web.press(page, "Close")

    origin.responses[b"/sitemap.xml"] = lambda sent: sent.respond(b"http://localhost/listed\n")
    await web.press(page, "Warm")
    await web.press(page, "Warm the whole site")
    await page.get_by_text("1 fetched, 1 already fresh").wait_for()
    await page.get_by_label("Paths, one per line").fill("/café\n/private")
    await web.press(page, "Warm these paths")
    await page.get_by_text("1 fetched, 0 already fresh, 1 uncacheable").wait_for()
    assert not await web.find_accessibility_violations(page)
    await web.press(page, "Close")
    assert is_hit("/caf%C3%A9")
    await web.press(page, "Purge")
    await page.get_by_role("radio", name="Paths").check()
    await page.get_by_label("One per line").fill("/café")
    await purge()
    assert not is_hit("/caf%C3%A9")

    await page.get_by_label("Origins", exact=True).fill(
        origin.url.replace("127.0.0.1", "localhost")
    )
    await web.press(page, "Review changes")
    await page.get_by_role("dialog").get_by_text("previous origin").wait_for()
    await apply(page)
    await web.press(page, "Purge the site")
    wait_until(lambda: is_hit("/listed"), "the page is revalidated")
    await purge()
    assert not is_hit("/listed")


async def turn_off_recipe_features(page: Page) -> None:
    switches = page.get_by_role("switch", checked=True)
    await expect(switches).to_have_count(3)
    for name in ("Predictive delivery", "Compression", "Background checks"):
        await page.get_by_role("switch", name=name).uncheck()
    await web.press(page, "Review changes")
    for line in ("predictive_delivery = false", "encodings = []", "origin_percent = 0"):
        await page.get_by_text(f"+{line}").wait_for()
    await apply(page)
    await page.get_by_text(re.compile(r"Revision \d is active\.")).wait_for()
    await expect(switches).to_have_count(0)


async def follow_the_page(terminal: Terminal, origin: RecordingOrigin) -> None:
    async with web.open_browser() as browser:
        with terminal.serve("neurocache serve --id 1"):
            page = await web.open_page(browser, f"http://{ADMIN}/", shows="h1:text('Log in')")
            assert not await web.find_accessibility_violations(page)
            errors, access = web.collect_errors(page), page.get_by_label("Visitor access")
            login = await page.get_by_text("neurocache ctl dashboard").first.inner_text()
            await page.goto(terminal.run(login).strip())
            await add_site(page, "localhost", origin.url)
            await expect(access).to_contain_text("this host only")
            await get_hit(page, terminal)
            await warm_and_purge(page, origin)

            await page.get_by_role("link", name="All sites").click()
            await add_site(page, HOST, origin.url, "website")
            await expect(access).to_contain_text(
                re.compile(f"this host only.*AAAA record for {HOST}")
            )
            assert not await web.find_accessibility_violations(page)
            with (terminal.home / "hosts").open("a") as hosts:
                hosts.write(f"{PUBLIC_ADDRESS} {HOST}\n")
            await turn_off_recipe_features(page)
            await expect(access).to_contain_text(f"{PUBLIC_ADDRESS}, which is this host")
            permit, restart = await access.locator(".command code").all_inner_texts()
            terminal.run(permit)
        with terminal.serve(restart):
            await expect(access.locator(".state")).to_have_text("node is ready")
            await get_hit(page, terminal)
            assert (
                terminal.run(f"curl -sSL -w ' %{{url_effective}}' http://{HOST}/a")
                == f"/a https://{HOST}/a"
            )
            with pytest.raises(ConnectionRefusedError):
                request(ADMIN._replace(host=PUBLIC_ADDRESS), "GET", "/")
            await page.get_by_role("link", name="All sites").click()
            await page.get_by_role("link", name="localhost").click()
            await expect(access).to_contain_text(re.compile("trial site, exposed.*own CA"))
            assert not await web.find_accessibility_violations(page)
        assert not errors


def test_new_user_gets_https_by_following_the_page(tmp_path: Path) -> None:
    (tmp_path / "hosts").write_text("127.0.0.1 localhost\n")
    command = ["unshare", "--net", "--mount", "sh", "-c", NETWORK, str(tmp_path)]
    command += [sys.executable, "-m", "tests.web.test_new_user"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def main(home: Path) -> None:
    with (
        running_pebble(home / "ca", http_port=80, tls_port=443, target=PUBLIC_ADDRESS) as pebble,
        running_origin() as origin,
    ):
        asyncio.run(follow_the_page(Terminal(home, pebble), origin))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
