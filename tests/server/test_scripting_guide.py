"""The examples of the guide "Use from Python and CI" work on a real node."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

from tests.support.node_process import request, running_origin, served, wait_until
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

GUIDE = ROOT / "docs/guides/python-and-ci.md"
PURGE_TOKEN = "a-token-that-can-only-purge"


def read_blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", GUIDE.read_text(), re.DOTALL)


@pytest.mark.slow
@pytest.mark.needs("curl")
def test_examples_write_keys_upload_and_purge(tmp_path: Path) -> None:
    """The comment after each `print` in the guide is its expected output."""
    program = "".join(read_blocks("python"))
    _, purge, upload = read_blocks("sh")
    (tmp_path / "neurocache.toml").write_text(
        read_blocks("toml")[0].replace("/etc/neurocache", str(tmp_path))
    )
    (tmp_path / "purge-token").touch(mode=0o600)
    (tmp_path / "purge-token").write_text(PURGE_TOKEN)
    (tmp_path / "app.js").write_text("built")
    with (
        running_origin(ttl_s=3_600) as origin,
        served(
            tmp_path,
            *("--origin", origin.url, "--set", "objects.hosts=127.0.0.1"),
            *("--set", "prediction.enabled=false"),
        ) as node,
    ):
        node_token = (tmp_path / "data/token").read_text().strip()
        urls = {"CDN_URL": f"http://{node.edge}", "ADMIN_URL": f"http://{node.admin}"}

        def run(interpreter: str, code: str, token: str) -> str:
            environment = urls | {"PATH": os.environ["PATH"], "TOKEN": token}
            return subprocess.check_output(
                [interpreter, "-c", code], cwd=tmp_path, env=environment, text=True, timeout=120
            )

        def is_hit() -> bool:
            return "; hit" in request(node.edge, "GET", "/news/")[1]["cache-status"]

        wait_until(is_hit, "a hit")
        printed = run(sys.executable, program, node_token)
        assert printed.splitlines() == re.findall(r"print.*  # (.*)", program)
        assert not is_hit()

        wait_until(is_hit, "a hit")
        run("sh", purge, PURGE_TOKEN)
        assert not is_hit()

        run("sh", upload, node_token)
        assert request(node.edge, "GET", "/cache/app.js")[2] == b"built"
