"""Run the commands of the quickstart exactly as written, on the ports that it names."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.repository import ROOT

PAGE = ROOT / "docs" / "getting-started" / "quickstart.md"
SITE = """
set -e
ip link set lo up
({origin}) >/dev/null 2>&1 &
for attempt in $(seq 600); do curl -so /dev/null http://127.0.0.1:9000/ && break; sleep 0.1; done
{serve} 2>log &
for attempt in $(seq 600); do neurocache ctl health >/dev/null 2>&1 && break; sleep 0.1; done
{requests}
{purge}
{requests}
{save}
"""


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip", "curl")
def test_quickstart_works_when_pasted(tmp_path: Path) -> None:
    """Runs in its own network namespace, because the guide's ports may be in use on this host."""
    blocks = re.findall(r"```sh\n(.*?)\n```", PAGE.read_text(), re.DOTALL)
    _build, origin, serve, requests, purge, save = blocks
    script = SITE.format(origin=origin, serve=serve, requests=requests, purge=purge, save=save)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    ran = subprocess.run(
        ["unshare", "--net", "--pid", "--fork", "--kill-child", "bash", "-c", script],
        cwd=tmp_path,
        env={"PATH": path, "HOME": str(tmp_path), "STATE_DIRECTORY": str(tmp_path / "state")},
        capture_output=True,
        text=True,
        timeout=200,
        check=False,
    )
    log = (tmp_path / "log").read_text()
    assert ran.returncode == 0, (ran.stdout, ran.stderr, log)
    first, second, *rest = ran.stdout.splitlines()
    assert "fwd=uri-miss" in first
    assert "; hit" in second
    after_purge = next(line for line in rest if line.startswith("Cache-Status"))
    assert "fwd=uri-miss" in after_purge
    assert "wrote neurocache.toml" in rest
    assert any(re.match(r"ok +node +ready", line) for line in rest)
    assert not [line for line in rest if line.startswith("fail")]
