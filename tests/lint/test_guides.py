"""Run the commands of the README and the quickstart exactly as written, on the ports that they name.

Each test has its own network namespace, because those ports may be in use on this host.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.repository import ROOT

PAGE = ROOT / "docs" / "getting-started" / "quickstart.md"
PREAMBLE = """
set -e
ip link set lo up
retry() { for attempt in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.1; done; false; }
"""
README_SCRIPT = """
mkdir site
echo '<h1>Hello</h1>' > site/index.html
echo '<h1>News</h1>' > site/news.html
echo '<urlset><url><loc>http://localhost:8080/news.html</loc></url></urlset>' > site/sitemap.xml
python3 -m http.server 8000 --bind 127.0.0.1 --directory site >/dev/null 2>&1 &
retry curl -s http://127.0.0.1:8000/
{init}
{serve_site} 2>log &
retry curl -f --compressed -A Mozilla/5.0 -H 'Sec-Fetch-Dest: document' http://localhost:8080/
retry sh -c 'neurocache ctl purge --dry-run --host localhost:8080 | grep news.html'
retry curl -f http://localhost:9001/
kill $!
wait $!
{serve} 2>>log &
retry neurocache ctl health
{store}
"""
QUICKSTART_SCRIPT = """
({origin}) >/dev/null 2>&1 &
retry curl -s http://127.0.0.1:9000/
{serve} 2>log &
retry neurocache ctl health
{requests}
{purge}
{requests}
{save}
"""


def read_blocks(page: Path) -> list[str]:
    return re.findall(r"```sh\n(.*?)\n```", page.read_text(), re.DOTALL)


def run_script(script: str, directory: Path) -> list[str]:
    """Run a script that must succeed, and return the lines of its output."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    ran = subprocess.run(
        ["unshare", "--net", "--pid", "--fork", "--kill-child", "bash", "-c", PREAMBLE + script],
        cwd=directory,
        env={"PATH": path, "HOME": str(directory), "STATE_DIRECTORY": str(directory / "state")},
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    log = directory / "log"
    assert ran.returncode == 0, (ran.stdout, ran.stderr, log.exists() and log.read_text())
    return ran.stdout.splitlines()


def test_readme_builds_with_the_commands_that_the_workflows_run() -> None:
    install, targets, build, *_ = read_blocks(ROOT / "README.md")
    assert f"- run: {install}\n" in (ROOT / ".github/workflows/ci.yml").read_text()
    assert re.findall(r"^make (\w+)", targets, re.MULTILINE) == ["serve", "test"]
    assert build == "make && export PATH=$PWD/dist:$PATH"


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip", "curl")
def test_readme_works_when_pasted(tmp_path: Path) -> None:
    _install, _targets, _build, own_site, serve, store = read_blocks(ROOT / "README.md")
    init, serve_site = own_site.splitlines()
    script = README_SCRIPT.format(init=init, serve_site=serve_site, serve=serve, store=store)
    lines = run_script(script, tmp_path)
    assert 'recipe = "website"' in (tmp_path / "neurocache.toml").read_text()
    assert lines[-1].startswith("vhttp://127.0.0.1:9001/#code="), "the value, then the login link"


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip", "curl")
def test_quickstart_works_when_pasted(tmp_path: Path) -> None:
    _build, origin, serve, requests, purge, save = read_blocks(PAGE)
    script = QUICKSTART_SCRIPT.format(
        origin=origin, serve=serve, requests=requests, purge=purge, save=save
    )
    first, second, *rest = run_script(script, tmp_path)
    assert "fwd=uri-miss" in first
    assert "; hit" in second
    after_purge = next(line for line in rest if line.startswith("Cache-Status"))
    assert "fwd=uri-miss" in after_purge
    assert "wrote neurocache.toml" in rest
    assert any(re.match(r"ok +node +ready", line) for line in rest)
    assert not [line for line in rest if line.startswith("fail")]
