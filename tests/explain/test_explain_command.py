"""`neurocache ctl explain` on a real node, following one URL from first miss to soft purge."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import TYPE_CHECKING, Any

from tests.nodes.node_process import (
    DEADLINE_S,
    ServedNode,
    clean_environment,
    request,
    running_origin,
    served,
)

if TYPE_CHECKING:
    from pathlib import Path

TOKEN = "a-token-for-purges-only"


def run_ctl(node: ServedNode, *args: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "neuro.cli.main", "ctl", *args, "--admin", str(node.admin)]
    return subprocess.run(
        command,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )


def explain(node: ServedNode, url: str) -> Any:
    done = run_ctl(node, "explain", url, "-o", "json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_the_life_of_a_url_is_reported(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text(TOKEN)
    token.chmod(0o600)
    args = ("--no-cluster", "--purge-token-file", str(token))
    with running_origin() as origin, served(tmp_path, "--origin", origin.url, *args) as node:
        url = f"http://{node.edge}/fresh"
        assert explain(node, url)["decision"]["reason"] == "uri-miss"
        request(node.edge, "GET", "/fresh")
        told = explain(node, url)
        assert told["decision"]["cache_status"] == "HIT"
        # HTTPS has its own cache entry, which has not been requested yet.
        assert explain(node, url.replace("http", "https"))["decision"]["reason"] == "uri-miss"
        assert told["filled_from"] == origin.url
        names = [line["name"] for line in told["freshness"]["lines"]]
        assert names[-3:] == ["expires", "ttl", "stale_when_disconnected_until"]
        done = run_ctl(node, "purge", url, "--soft", "--token-file", str(token))
        assert done.returncode == 0, done.stderr
        told = explain(node, url)
        assert told["purge"]["is_soft_purged"]
        assert [purge["soft"] for purge in told["purge"]["recent"]] == [True]
        text = run_ctl(node, "explain", url, "-H", "Accept: */*").stdout
        assert "soft-purged: stale until it is revalidated" in text
        assert "RFC 9111 section" in text
        found = run_ctl(node, "objects", "/fre", "-o", "table")
        assert found.stdout.split()[-1] == url
        assert "1 shown of 1" in found.stderr
        assert run_ctl(node, "objects", "/other", "-o", "json").stdout == "[]\n"
        wrong = run_ctl(node, "explain", "ftp://x/")
        assert wrong.returncode == 2
        assert "http://" in wrong.stderr
