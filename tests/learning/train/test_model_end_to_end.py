"""The GPT-2 path in real processes: train on one node, then infer and prefetch on another.

After `make full`, set TEST_PROGRAM=dist/neurocache-full to test that binary.
"""

from __future__ import annotations

import itertools
import json
import os
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from neuro.testbed.cluster import running_cluster
from neuro.testbed.detached_processes import program_command
from neuro.util.units import Address
from tests.support.node_process import clean_environment, request, running_origin, wait_until

if TYPE_CHECKING:
    from neuro.testbed.cluster_state import NodeState

BINARY = os.environ.get("TEST_PROGRAM", "")
PROGRAM = [str(Path(BINARY).resolve())] if BINARY else program_command()
if not BINARY:
    pytest.importorskip("torch", reason="the extra `train` is not installed")

ARTICLES = 12
TTL_S = 3
HEADERS = {"Host": "site.test", "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0"}


def write_log(file: Path) -> None:
    """Write sessions that each read both pages of an article."""
    lines = []
    for visit, page in itertools.product(range(1_800), (0, 1)):
        moment = datetime.fromtimestamp(1_700_000_000 + visit * 60 + page * 5, UTC)
        lines.append(
            f"10.0.{visit // 250}.{visit % 250} - - [{moment:%d/%b/%Y:%H:%M:%S +0000}] "
            f'"GET {name_page(visit % ARTICLES, page)} HTTP/1.1" 200 99 "-" "Mozilla/5.0"\n'
        )
    file.write_text("".join(lines))


def name_page(article: int, page: int) -> str:
    return f"/article-{article}/{('summary', 'details')[page]}"


def ctl(node: NodeState, *args: str) -> str:
    command = [*PROGRAM, "ctl", *args, "--admin", f"127.0.0.1:{node.admin}"]
    done = subprocess.run(
        command, capture_output=True, text=True, env=clean_environment(), timeout=600, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def read_prediction(node: NodeState) -> Any:
    return json.loads(request(Address("127.0.0.1", node.admin), "GET", "/api/v1/prediction")[2])


@pytest.mark.slow
def test_model_trained_at_one_node_prefetches_at_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    write_log(tmp_path / "access.log")
    clients = (f"127.0.{1 + number // 250}.{1 + number % 250}" for number in itertools.count())
    with (
        running_origin(ttl_s=TTL_S) as origin,
        running_cluster(tmp_path, count=2, origin_url=origin.url, program=PROGRAM) as cluster,
    ):
        first, second = cluster.state.nodes

        def visit(page: int) -> None:
            """Request a page of each article from new clients, so that no session has both."""
            for article in range(ARTICLES):
                edge, path = Address("127.0.0.1", second.edge), name_page(article, page)
                assert request(edge, "GET", path, None, HEADERS, client=next(clients))[0] == 200

        def has_used_a_prefetch() -> bool:
            time.sleep(TTL_S + 1)
            visit(0)
            time.sleep(1)
            visit(1)
            return bool(read_prediction(second)["from_model"]["used"])

        log = str(tmp_path / "access.log")
        report = json.loads(
            ctl(first, "predict", "model", "train", log, "--nice", "0", "-o", "json")
        )
        assert report["scores"]["model"]["hit_at_1"] > 0.9
        ctl(first, "predict", "model", "activate", report["model"])
        loaded = {"name": report["model"][:12], "error": ""}
        wait_until(lambda: read_prediction(second)["next"].get("model") == loaded, "the model")
        visit(1)
        visit(1)  # A URL is prefetched only after two clients have requested it.
        wait_until(has_used_a_prefetch, "a client uses a prefetch that GPT-2 predicted")
        status = ctl(second, "predict", "status")
    assert f"GPT-2 model: {loaded['name']}\n" in status
    assert "share of useful next-page prefetches: 100% (" in status
