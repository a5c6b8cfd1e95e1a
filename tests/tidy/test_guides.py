"""The first page that a new operator reads, run as it is written, on the ports that it names."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.tidy.repository import ROOT

PAGE = ROOT / "docs" / "getting-started" / "quickstart.md"
SITE = """
set -e
ip link set lo up
mkdir site && echo hello > site/index.html && touch -d '100 days ago' site/index.html
{python} -m http.server 9000 --bind 127.0.0.1 --directory site 2>/dev/null &
{serve} 2>log &
for attempt in $(seq 600); do neurocache ctl health >/dev/null 2>&1 && break; sleep 0.1; done
{ask}
{keep}
"""


@pytest.mark.slow
@pytest.mark.needs("ip", "curl")
def test_the_page_before_my_site_works_when_pasted(tmp_path: Path) -> None:
    """In a network of its own: the page's ports may be taken on this machine."""
    if os.geteuid() != 0:
        pytest.skip("only root can make a network")
    serve, ask, keep, _ = re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)
    script = SITE.format(python=sys.executable, serve=serve.strip(), ask=ask, keep=keep)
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
    assert "wrote neurocache.toml" in rest
    assert any(re.match(r"ok +node +ready", line) for line in rest)
    assert not [line for line in rest if line.startswith("fail")]
