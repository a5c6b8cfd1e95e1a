"""Follows the steps of the README and the quickstart in a given order, as a new user would.

Each step must work, or its message must name commands after which it does. The origin is a site
that Zensical has generated, whose sitemap names a public host. Run this module in its own network
and PID namespaces, because the steps use fixed ports: `python -m tests.lint.first_steps STEP...`.
"""

from __future__ import annotations

import http.client
import json
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from tests.support.node_process import SLOW_POLL_S, wait_until
from tests.support.repository import ROOT

README = ROOT / "README.md"
QUICKSTART = ROOT / "docs" / "getting-started" / "quickstart.md"
PUBLIC_URL = "https://www.example.org/"
PEERS = "1=127.0.0.1:7001,2=127.0.0.1:7002,3=127.0.0.1:7003"
_NAMED_COMMAND = re.compile(r"`((?:neurocache|kill|mv) [^`]+)`")
_BROWSER = {
    "User-Agent": "Mozilla/5.0",
    "Accept": "text/html",
    "Sec-Fetch-Dest": "document",
    "Accept-Encoding": "gzip, deflate, br, zstd",
}


def read_blocks(page: Path) -> list[str]:
    """Return the shell blocks of a Markdown page."""
    return re.findall(r"```sh\n(.*?)\n```", page.read_text(), re.DOTALL)


def read_steps() -> dict[str, str]:
    """Return the commands of both documents by name, except for those that build the program."""
    blocks = [block for block in read_blocks(README) if "neurocache " in block]
    readme = [line for block in blocks for line in block.splitlines() if line.startswith("neuro")]
    _build, origin, serve_origin, requests, purge, save = read_blocks(QUICKSTART)
    names = ["init", "serve", "serve-id", "put", "get", "dashboard"]
    names += ["test-start", "test-test", "test-stop"]
    return {
        **dict(zip(names, readme, strict=True)),
        **dict(zip(("save", "show", "doctor"), save.splitlines(), strict=True)),
        "test-origin": origin,
        "serve-origin": serve_origin,
        "requests": requests,
        "purge": purge,
    }


class Result(NamedTuple):
    has_worked: bool
    output: str


class User:
    """Runs commands in the working directory. A node keeps running until `stop_nodes`."""

    def __init__(self) -> None:
        self._steps = read_steps()
        self._nodes: list[subprocess.Popen[bytes]] = []
        self._count = 0

    def take(self, step: str) -> None:
        """Take a step of a document, or one of those that a document describes in words."""
        if step == "origin":
            self._start_generated_site()
        elif step == "test-origin":
            self._spawn(self._steps[step])
            wait_until(lambda: _get(9000, "/")[0] == 200, "the test origin listens")
        elif step == "stop":
            self.stop_nodes()
        elif step == "browse":
            _browse()
        else:
            self.follow(self._steps[step])

    def follow(self, command: str) -> None:
        """Run a command until it works. After each new error, run the commands that it names."""
        errors = set()
        while not (result := self.run(command)).has_worked:
            assert result.output not in errors, f"`{command}` has failed again"
            errors.add(result.output)
            named = _NAMED_COMMAND.findall(result.output.rpartition("\n  try: ")[2])
            assert named, f"`{command}` has failed, and names no command that helps"
            for each in named:
                self.follow(each.replace("VALUE", "v"))

    def run(self, command: str) -> Result:
        """Run a command until it ends, or until the node that it starts is ready."""
        process, log = self._spawn(command)
        if command.startswith("neurocache serve"):
            wait_until(
                lambda: process.poll() is not None or '"event":"ready"' in log.read_text(),
                "the node is ready or has failed",
                poll_s=SLOW_POLL_S,
            )
            self._nodes.append(process)
        else:
            process.wait()
        if (pid := command.removeprefix("kill ")) != command:
            next(node for node in self._nodes if node.pid == int(pid)).wait()
        result = Result(not process.poll(), log.read_text())
        print(f"$ {command}\n{result.output}", flush=True)
        return result

    def stop_nodes(self) -> None:
        while self._nodes:
            node = self._nodes.pop()
            node.terminate()
            node.wait()

    def _spawn(self, command: str) -> tuple[subprocess.Popen[bytes], Path]:
        self._count += 1
        log = Path(f"step-{self._count}.log")
        script = f"exec {command}" if command.startswith("neurocache") else command
        with log.open("wb") as file:
            process = subprocess.Popen(
                ["bash", "-ec", script], stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
        return process, log

    def _start_generated_site(self) -> None:
        Path("project/docs").mkdir(parents=True)
        Path("project/docs/index.md").write_text("# Welcome\n\nRead the [news](news.md).\n")
        Path("project/docs/news.md").write_text("# News\n\nNothing has happened today.\n")
        settings = f'[project]\nsite_name = "Example"\nsite_url = "{PUBLIC_URL}"\n'
        Path("project/zensical.toml").write_text(settings)
        assert self.run("cd project && zensical build").has_worked
        assert f"{PUBLIC_URL}news/" in Path("project/site/sitemap.xml").read_text()
        self._spawn("python3 -m http.server 8000 --bind 127.0.0.1 --directory project/site")
        wait_until(lambda: _get(8000, "/")[0] == 200, "the generated site is served")


def _get(port: int, path: str) -> tuple[int, str]:
    """Return the status and `Cache-Status` of a page view. The status is 0 after an error."""
    connection = http.client.HTTPConnection("localhost", port)
    try:
        connection.request("GET", path, headers=_BROWSER)
        response = connection.getresponse()
        response.read()
        return response.status, response.getheader("Cache-Status", "")
    except OSError:
        return 0, ""
    finally:
        connection.close()


def _browse() -> None:
    """Open the front page, and see the node cache a page that no visitor has requested."""
    assert _get(8080, "/")[0] == 200

    def is_cached() -> bool:
        command = ["neurocache", "ctl", "site", "status", "--json"]
        sites = json.loads(subprocess.check_output(command))["sites"]
        checks = sites[0]["checks"] if sites else None
        return bool(checks and checks["cached"] >= 2 and not checks["due"])

    wait_until(is_cached, "the sitemap's pages are cached", poll_s=1)
    status, cache_status = _get(8080, "/news/")
    assert (status, "; hit" in cache_status) == (200, True), cache_status


def _grow_cluster(user: User) -> None:
    """Start three nodes without `--peers`, store a key at the first, and follow the hint."""
    serve = [f"neurocache serve --id {node}" for node in (1, 2, 3)]
    for command in serve:
        assert '"cluster":"standalone"' in user.run(command).output
    user.take("put")
    user.stop_nodes()
    rejected = user.run(f"{serve[0]} --peers {PEERS}")
    assert not rejected.has_worked
    assert user.run(f"{serve[1]} --peers {PEERS}").has_worked
    user.stop_nodes()
    for command in (serve[0], *_NAMED_COMMAND.findall(rejected.output)):
        assert user.run(command).has_worked
    assert user.run("neurocache ctl get k --node 2 --timeout 60s") == (True, "v")


def main(steps: list[str]) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    user = User()
    for step in steps:
        if step == "grow-cluster":
            _grow_cluster(user)
        else:
            user.take(step)
    user.stop_nodes()


if __name__ == "__main__":
    main(sys.argv[1:])
