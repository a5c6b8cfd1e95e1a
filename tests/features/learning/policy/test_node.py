"""Tests of the `[policy]` settings of a running node."""

from __future__ import annotations

import http.client
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.node_process import ServedNode, clean_environment, running_origin, served
from tests.support.node_process import wait_until as wait

if TYPE_CHECKING:
    from pathlib import Path

REQUESTS = 250


def ctl(node: ServedNode, *words: str) -> str:
    command = [
        sys.executable,
        "-m",
        "neuro.cli.main",
        "ctl",
        *words,
        "--admin",
        str(node.admin),
        "--timeout=60s",
    ]
    result = subprocess.run(
        command, capture_output=True, text=True, env=clean_environment(), check=False
    )
    assert result.returncode == 0, result.stderr
    return result.stdout


def visit(node: ServedNode) -> None:
    """Send the requests on one connection."""
    client = http.client.HTTPConnection(node.edge.host, node.edge.port, timeout=60)
    for _ in range(REQUESTS):
        client.request("GET", "/fresh")
        assert client.getresponse().read() == b"hello from the origin"
    client.close()


def look(node: ServedNode) -> dict[str, Any]:
    document: dict[str, Any] = node.get_json("/api/v1/policy")[1]
    return document


@pytest.mark.slow
def test_reload_sets_the_staleness_budget_and_rejects_invalid_values(tmp_path: Path) -> None:
    file = tmp_path / "neurocache.toml"
    file.write_text("")
    with running_origin() as origin, served(tmp_path, "--origin", origin.url) as node:
        assert len(ctl(node, "predict", "status").splitlines()) <= 25
        status = ctl(node, "predict", "status", "--verbose")
        assert ctl(node, "site", "status").startswith("anonymous page views, on all nodes: none so")
        assert "\n  disabled; almost none " in status
        rule = '[[site.stale]]\npath = ["/fresh"]\noutdated_max = "1/100"\n'
        file.write_text('[policy]\noutdated_max = "1/1000"\n' + rule)
        ctl(node, "config", "reload")
        visit(node)
        wait(lambda: look(node)["stale"]["active"]["requests"] >= REQUESTS - 9, "counts")
        rows = {row["rule"]: row for row in look(node)["stale"]["budgets"]}
        assert (rows[1]["one_in"], rows[0]["one_in"], rows[0]["requests"]) == (100, 1_000, 0)
        assert "site default, stale[1]: 0 of 2" in ctl(node, "predict", "status", "-v")
        file.write_text('[policy]\noutdated_max = "0.1%"\n')
        with pytest.raises(AssertionError, match="a fraction like `1/1000`"):
            ctl(node, "config", "reload")
