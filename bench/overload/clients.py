"""Tests real browsers and non-browser clients against a node whose origin is overloaded.

Each client connects through a relay that gives it its own source address and records the traffic.
The clients come from Debian: chromium, firefox-esr, curl, git and newsboat.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
from dataclasses import dataclass
from itertools import groupby, product
from typing import TYPE_CHECKING, Final

from bench.overload.scenario import BROWSER, SCRIPT, Scenario, open_scenario

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

Row = tuple[str, str, str, bool]
"""Client, kind of surge, observed result, and whether that result is correct."""
CRAWLERS_PER_S: Final = 60
DEADLINE_S: Final = 60.0
_FILES: Final = r"""
git init -q work
git -C work -c user.name=a -c user.email=a@site.test commit -qm one --allow-empty
git clone -q --bare work repo.git && git -C repo.git update-server-info
mkdir apt && printf 'Package: hello\nVersion: 1\nArchitecture: all\n' > apt/Packages
echo '<rss version="2.0"><channel><item><title>b</title></item></channel></rss>' >feed
"""
_APT: Final = (
    "mkdir -p lists/partial; echo 'deb [trusted=yes] URL/files/apt ./' > s.list; apt-get update "
    "-o Dir::Etc::SourceList=$PWD/s.list -o Dir::Etc::SourceParts=/none -o Dir::Cache=$PWD "
    "-o Dir::State::Lists=$PWD/lists -o Acquire::http::Proxy=DIRECT; grep -r hello lists"
)
_FEED: Final = "echo URL/files/feed > urls; newsboat -u urls -c db -x reload print-unread | grep ^1"
_MONITOR: Final = "Mozilla/5.0+(compatible; UptimeRobot/2.0; http://www.uptimerobot.com/)"
_WEBHOOK: Final = "curl -f --json '{}' -A GitHub-Hookshot/1 URL/hook"
_AMONG_BROWSERS: Final = {
    "curl": "curl -f URL/curl",
    "git clone": "git clone -q URL/files/repo.git",
    "apt-get update": _APT,
    "newsboat, a feed reader": _FEED,
    "a webhook": _WEBHOOK,
    "an uptime monitor": f"curl -f -A '{_MONITOR}' -H 'Accept: text/html' URL/monitor",
}
_AMONG_SCRIPTS: Final = {
    "curl --retry": "curl -f --retry 2 URL/again",
    "a webhook": _WEBHOOK,
    "an ACME server": "curl -f URL/.well-known/acme-challenge/abc",
}


@dataclass
class Relay:
    """The recorded traffic between one client and the node."""

    url: str = ""
    sent: bytes = b""
    got: bytes = b""

    @property
    def statuses(self) -> str:
        """The response statuses in order, with repeats collapsed."""
        found = re.findall(rb"HTTP/1\.1 (\d{3}) ", self.got)
        return ", ".join(status.decode() for status, _ in groupby(found))


@contextlib.asynccontextmanager
async def open_relay(scenario: Scenario) -> AsyncIterator[Relay]:
    """Run a recording relay for one client during the context."""
    relay, address = Relay(), scenario.make_address()

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, name: str) -> None:
        with contextlib.closing(writer):
            while data := await reader.read(65_536):
                setattr(relay, name, getattr(relay, name) + data)
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.CancelledError):
            back, forth = await scenario.connect(address)
            await asyncio.gather(pump(reader, forth, "sent"), pump(back, writer, "got"))

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    relay.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    with contextlib.closing(server):
        yield relay


@contextlib.asynccontextmanager
async def _running(command: str, folder: Path) -> AsyncIterator[asyncio.subprocess.Process]:
    process = await asyncio.create_subprocess_shell(
        command,
        cwd=folder,
        env={"PATH": os.environ["PATH"], "HOME": str(folder)},
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


def _make_home(scenario: Scenario) -> Path:
    folder = scenario.origin.files.with_name(scenario.make_address())
    (folder / "Default").mkdir(parents=True)
    return folder


async def check_non_browser(scenario: Scenario, command: str) -> tuple[str, bool]:
    """Check that a non-browser client finishes and never receives the waiting page."""
    async with open_relay(scenario) as relay:
        async with _running(command.replace("URL", relay.url), _make_home(scenario)) as process:
            code = await asyncio.wait_for(process.wait(), DEADLINE_S)
        return relay.statuses or "nothing", code == 0 and b"Please wait" not in relay.got


async def check_browser(
    scenario: Scenario, program: str, *, script: bool, cookies: bool
) -> tuple[str, bool]:
    """Check that a browser gets the waiting page, then loads the real page and image unaided."""
    if shutil.which(program) is None:
        return "it is not installed", False
    home = _make_home(scenario)
    allowed = {"javascript": 2 - script, "cookies": 2 - cookies}
    chromium = {"profile": {"default_content_setting_values": allowed}}
    (home / "Default" / "Preferences").write_text(json.dumps(chromium))
    firefox = {"javascript.enabled": script, "network.cookie.cookieBehavior": 0 if cookies else 2}
    prefs = (f'user_pref("{name}", {json.dumps(value)});\n' for name, value in firefox.items())
    (home / "user.js").write_text("".join(prefs))
    words = f"--no-remote --profile {home}"
    if program == "chromium":
        words = f"--no-sandbox --disable-gpu --remote-debugging-port=0 --user-data-dir={home}"
    path = f"/browser/{home.name}"
    async with open_relay(scenario) as relay:
        # Include a fragment, to check that retrying the same URL reloads instead of only scrolling.
        async with _running(f"{program} --headless {words} '{relay.url}{path}#part'", home):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DEADLINE_S):
                    while f"{path}.png" not in scenario.origin.served:
                        await asyncio.sleep(0.1)
        shown = (b"neurocache_queue=" in relay.sent, b"neurocache_queue_js=" in relay.sent)
        is_in = f"{path}.png" in scenario.origin.served and relay.got.count(b"<h1>Please wait") == 1
        return relay.statuses, is_in and shown == (cookies, cookies and script)


@contextlib.asynccontextmanager
async def _flooding(lines: bytes) -> AsyncIterator[Scenario]:
    async with open_scenario() as scenario:
        scenario.origin.files.mkdir()
        async with _running(_FILES, scenario.origin.files) as process:
            await process.wait()
        await scenario.send(scenario.crawl, 5, 5)
        wave = asyncio.create_task(
            scenario.send(lambda: scenario.crawl(lines), CRAWLERS_PER_S, 3_600)
        )
        try:
            async with asyncio.timeout(DEADLINE_S):
                while (await scenario.fetch_overload_status())["counts"][
                    "requests"
                ] < 10 * CRAWLERS_PER_S:
                    await asyncio.sleep(0.5)
            yield scenario
        finally:
            wave.cancel()
            await asyncio.wait([wave])


async def check_clients() -> list[Row]:
    """Test every client in sequence, and return the result rows."""
    rows: list[Row] = []
    async with _flooding(BROWSER) as scenario:
        for name, command in _AMONG_BROWSERS.items():
            rows.append((name, "browsers", *await check_non_browser(scenario, command)))
    async with _flooding(SCRIPT) as scenario:
        for name, command in _AMONG_SCRIPTS.items():
            rows.append((name, "scripts", *await check_non_browser(scenario, command)))
        both = (True, False)
        for program, script, cookies in product(("chromium", "firefox-esr"), both, both):
            name = f"{program}, {'' if script else 'no '}script, {'' if cookies else 'no '}cookies"
            tried = await check_browser(scenario, program, script=script, cookies=cookies)
            rows.append((name, "scripts", *tried))
    return rows
