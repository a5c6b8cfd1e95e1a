"""Runs `neurocache test start --demo`, and uses it only through what its banner prints."""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neuro.testbed.demo.race import REPORT_PATH
from neuro.testbed.http_client import fetch
from tests.support.node_process import DEADLINE_S, clean_environment

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from playwright.async_api import Page


def read_race(dashboard_port: int) -> list[dict[str, Any]]:
    """Return the periods of the race of the demo at this port."""
    headers = {"X-NeuroCache-Action": "1"}
    report = fetch(dashboard_port, REPORT_PATH, headers=headers, timeout_s=DEADLINE_S).json()
    periods: list[dict[str, Any]] = report["periods"]
    return periods


class RunningDemo:
    """The foreground process of a demo that has printed its banner."""

    def __init__(self, process: subprocess.Popen[str], environment: dict[str, str]) -> None:
        self.process, self.environment, self.banner = process, environment, ""
        assert process.stdout is not None
        while "Press Ctrl-C" not in self.banner:
            line = process.stdout.readline()
            assert line, f"the demo ended with status {process.wait()}: {self.banner}"
            self.banner += line
        ports = map(int, re.findall(r"localhost:(\d+)", self.banner))
        self.site, self.dashboard, *other_nodes = dict.fromkeys(ports)
        self.edges = [self.site, *other_nodes]
        (self.login_link,) = re.findall(r"Login link +(\S+)", self.banner)
        (self.editor,) = re.findall(r"Editor +(\S+)", self.banner)
        (self.deployment,) = re.findall(r"Deployment +(\S+)", self.banner)
        self.stop_leader, self.restart = re.findall(r".* --node .*", self.banner)

    def paste(self, command: str) -> str:
        """Run a command in a shell that has neither the checkout nor its environment in PATH."""
        environment = self.environment | {"PATH": os.defpath}
        return subprocess.check_output(command, shell=True, cwd="/", env=environment, text=True)

    def read(self, path: str) -> Any:
        """Get a document of the admin API through the dashboard's address, without a login."""
        response = fetch(self.dashboard, f"/api/v1/{path}", timeout_s=DEADLINE_S)
        return json.loads(response.body)

    async def type_headline(self, page: Page, text: str) -> None:
        """Log in to the site's editor and fill in its form, without saving."""
        await page.goto(self.editor)
        await page.get_by_role("button", name="Log in").click()
        await page.get_by_label("Headline").fill(text)

    async def deploy(self, page: Page) -> None:
        """Deploy the next release on the origin's own port."""
        await page.goto(self.deployment)
        await page.get_by_role("button", name="Deploy release").click()

    def list_processes(self) -> list[Path]:
        """Return the /proc directories of all processes that have inherited the environment."""
        mark, found = f"XDG_STATE_HOME={self.environment['XDG_STATE_HOME']}".encode(), []
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if mark in (entry / "environ").read_bytes().split(b"\0"):
                    found.append(entry)
        return found

    def read_cpu_s(self) -> float:
        """Return the CPU time of those processes and of the children that they have reaped."""
        stats = [(each / "stat").read_text().rpartition(")")[2] for each in self.list_processes()]
        return sum(int(n) for each in stats for n in each.split()[11:15]) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def running_demo(program: Sequence[str], directory: Path, *args: str) -> Iterator[RunningDemo]:
    """Start a demo that keeps its state in `directory`, and stop it afterward."""
    environment = {**clean_environment(), "XDG_STATE_HOME": str(directory)}
    command = [*program, "test", "start", "--demo", *args]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield RunningDemo(process, environment)
        finally:
            process.terminate()
