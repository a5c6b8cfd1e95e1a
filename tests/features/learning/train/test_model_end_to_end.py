"""Training without an operator: default nodes collect data, fine-tune their models, and use them.

Set TEST_PROGRAM=dist/neurocache to test the single binary. Only the delays before a job are
shortened.
"""

from __future__ import annotations

import faulthandler
import http.client
import itertools
import os
import signal
import subprocess
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli.main import main
from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import (
    ServedNode,
    clean_environment,
    request,
    running_origin,
    served,
    wait_until,
)
from tests.support.program import SOURCES

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


BINARY = os.environ.get("TEST_PROGRAM", "")
PROGRAM = [str(Path(BINARY).resolve())] if BINARY else list(SOURCES)
if not BINARY:
    pytest.importorskip("torch", reason="the extra `train` is not installed")

PAGES = [f"/page/{number}" for number in range(60)]
DEADLINE_S = 400
HEADERS = {"Host": "site.test", "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0"}
TIME_SCALE = 6
FILE_BYTES = 16_000
FILE_DISTANCE = 600
"""New files between the two requests for one file. A cache of 16 MiB holds a few more."""
HIT_RATIO_GAIN_MIN = 0.1
"""The pretrained policy gets almost no hits on these files, and the best one gets 50%."""


class Visitors:
    """Clients that view 8 random pages and then the same again, which counts cannot learn."""

    def __init__(self, nodes: Sequence[ServedNode]) -> None:
        self._nodes = itertools.cycle(nodes)
        self._clients = (f"127.1.{at // 250}.{1 + at % 250}" for at in itertools.count())
        self._random = Random(0)

    def visit(self, pause_s: float) -> None:
        """Request the pages of a new client, with a pause after each. All must succeed."""
        edge, client = next(self._nodes).edge, next(self._clients)
        for path in self._random.sample(PAGES, 8) * 2:
            assert request(edge, "GET", path, None, HEADERS, client=client)[0] == 200
            time.sleep(pause_s)

    def visit_until(self, is_done: Callable[[], object], pause_s: float = 0.06) -> None:
        deadline_s = time.monotonic() + DEADLINE_S
        while not is_done():
            assert time.monotonic() < deadline_s
            self.visit(pause_s)


def read_prediction(node: ServedNode) -> Any:
    return node.get_private_json("/api/v1/prediction")


def read_training(node: ServedNode, job: str = "gpt") -> Any:
    return next(each for each in read_prediction(node)["training"] if each["name"] == job)


def count_lead(node: ServedNode) -> int:
    """Return how many more clicks the node has predicted than the hand rule alone would have."""
    state = read_prediction(node)["next"]
    return int(state["clicks"] * (state["recall"] - state["rule_recall"]))


def find_jobs(directory: Path) -> list[int]:
    """Return the process IDs of the nodes' GPT-2 jobs, and raise the priority of all their jobs."""
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            command = file.read_bytes()
            if b"train-job\0" in command and bytes(directory) in command:
                found += [int(file.parent.name)] * (b"\0gpt\0" in command)
                # On a busy host, the lowest priority gets no CPU time. Only root may raise it.
                os.setpriority(os.PRIO_PROCESS, int(file.parent.name), 0)
    return found


def wait_until_gpt_predicts_better(nodes: Sequence[ServedNode], visitors: Visitors) -> None:
    """Wait until each node uses a fine-tuned model, which is better than the hand rule."""
    visitors.visit_until(
        lambda: all(read_prediction(n)["next"]["model"]["name"] != "pretrained" for n in nodes)
    )
    before = list(map(count_lead, nodes))
    visitors.visit_until(
        lambda: all(count_lead(node) > then + 10 for node, then in zip(nodes, before, strict=True))
    )
    visitors.visit_until(lambda: all(read_prediction(n)["next"]["recent_gain"] > 0 for n in nodes))


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.real_deadlines
def test_cluster_fine_tunes_and_activates_a_model_despite_a_killed_job(tmp_path: Path) -> None:
    faulthandler.cancel_dump_traceback_later()  # Each wait below has its own, longer deadline.
    with (
        running_origin() as origin,
        Cluster(
            tmp_path,
            "--origin",
            origin.url,
            count=2,
            memory="64MiB",
            program=PROGRAM,
            time_scale=TIME_SCALE,
        ) as cluster,
    ):
        cluster.start()
        cluster.wait_until_joined()
        nodes = list(cluster.nodes.values())
        visitors = Visitors(nodes)

        def all_show(state: str, detail: str) -> bool:
            assert len(find_jobs(tmp_path)) <= 1
            shown = map(read_training, nodes)
            return all(each["state"] == state and detail in each["detail"] for each in shown)

        assert all_show("collecting", "0 of 2,000 page views")
        for _ in range(140):
            visitors.visit(0)
        visitors.visit_until(lambda: find_jobs(tmp_path))
        (job,) = find_jobs(tmp_path)
        os.kill(job, signal.SIGSTOP)
        visitors.visit_until(lambda: all_show("training", ""))
        os.kill(job, signal.SIGKILL)
        visitors.visit_until(lambda: all_show("failed", "killed by signal 9"))
        visitors.visit_until(lambda: all_show("active", "of the fine-tuned model"))
        wait_until_gpt_predicts_better(nodes, visitors)
        for node in nodes:
            maps = Path(f"/proc/{node.process.worker_pid}/maps").read_text()
            assert ("onnxruntime" in maps, "libtorch" in maps) == (True, False)
        name = read_prediction(nodes[0])["next"]["model"]["name"]
        command = [*PROGRAM, "ctl", "predict", "status", "-v", "--admin", str(nodes[1].admin)]
        status = subprocess.check_output(command, text=True, env=clean_environment())
    assert f"GPT-2 model: {name}\n" in status
    assert "GPT-2 fine-tuning: active" in status


class Downloads:
    """Requests each file twice. A policy gets hits only if it drops files after the second time."""

    def __init__(self, node: ServedNode) -> None:
        self._node = node
        self._numbers = itertools.count(FILE_DISTANCE)

    def download(self) -> float:
        """Request 1,000 new files and as many earlier ones, and return the hit ratio."""
        hits = []
        connection = http.client.HTTPConnection(*self._node.edge, timeout=DEADLINE_S)
        with closing(connection):
            for newest in itertools.islice(self._numbers, 1_000):
                for number in (newest, newest - FILE_DISTANCE):
                    connection.request("GET", f"/file.bin?{number}", headers={"Host": "site.test"})
                    response = connection.getresponse()
                    assert (response.status, len(response.read())) == (200, FILE_BYTES)
                    hits.append("; hit" in response.headers["Cache-Status"])
        return hits.count(True) / len(hits)

    def download_until_training(self) -> float:
        """Download until the eviction job has enough data. Return the last hit ratio before that."""
        deadline_s = time.monotonic() + DEADLINE_S
        ratio, collected = 0.0, 0
        while True:
            new_ratio = self.download()
            training = read_training(self._node, "eviction")
            if training["state"] != "collecting" or training["collected"] >= training["required"]:
                return ratio
            # A busy host needs longer for these requests, so only a lack of progress is a failure.
            if training["collected"] > collected:
                collected, deadline_s = training["collected"], time.monotonic() + DEADLINE_S
            assert time.monotonic() < deadline_s, training
            ratio = new_ratio


def start_nodes(shape: str, directory: Path, origin_url: str, stack: ExitStack) -> list[ServedNode]:
    """Start nodes without any setting for training, and return those that are running."""
    args = ("--origin", origin_url)
    options: dict[str, Any] = {"program": PROGRAM, "time_scale": TIME_SCALE}
    if shape == "standalone":
        return [stack.enter_context(served(directory, *args, **options))]
    etcd = enter_etcd(stack, directory, "etcd" if shape == "etcd" else "raft")
    count = 3 if shape == "three" else 2
    cluster = stack.enter_context(Cluster(directory, *args, count=count, etcd=etcd, **options))
    cluster.start()
    cluster.wait_until_joined()
    if shape == "shrunk":
        link = [f"--endpoints={cluster.get_kv_address(1)}", "--timeout=60s"]

        def is_removed() -> bool:
            main(["ctl", "members", "remove", "2", *link])  # An election can interrupt this.
            return len(cluster.read_status(1)["members"]) == 1

        wait_until(is_removed, "node 2 is removed")
        cluster.kill(2)
        # The last member keeps its lease until it restarts.
        cluster.stop(1)
        cluster.spawn(1).wait_until_ready()
    return list(cluster.nodes.values())


def has_job_won(node: ServedNode, job: str, directory: Path) -> bool:
    """Whether the result of a job is active. The test fails if the job has ended in another way."""
    assert len(find_jobs(directory)) <= 1
    training = read_training(node, job)
    assert training["state"] not in ("failed", "not_better", "unavailable"), training
    return bool(training["state"] == "active")


@pytest.mark.release
@pytest.mark.real_deadlines
@pytest.mark.parametrize(
    "shape",
    ["standalone", "three", "shrunk", pytest.param("etcd", marks=pytest.mark.needs("etcd"))],
)
def test_each_job_completes_and_takes_effect(tmp_path: Path, shape: str) -> None:
    faulthandler.cancel_dump_traceback_later()  # Each wait below has its own, longer deadline.
    with running_origin(ttl_s=3_600) as origin, ExitStack() as stack:
        origin.responses[b"/file.bin"] = lambda request: request.respond(
            bytes(FILE_BYTES), b"Cache-Control: max-age=3600"
        )
        nodes = start_nodes(shape, tmp_path, origin.url, stack)
        node = nodes[0]
        assert {each["name"] for each in read_prediction(node)["training"]} == {"gpt", "eviction"}

        visitors = Visitors(nodes)
        for _ in range(140):
            visitors.visit(0)
        visitors.visit_until(lambda: all(has_job_won(each, "gpt", tmp_path) for each in nodes))
        wait_until_gpt_predicts_better(nodes, visitors)
        started = [line["job"] for each in nodes for line in each.find_all("training started")]
        assert started == ["gpt"]

        # Each node trains its own eviction policy, so one of them is enough.
        downloads = Downloads(node)
        pretrained_ratio = downloads.download_until_training()
        wait_until(
            lambda: has_job_won(node, "eviction", tmp_path),
            "the eviction job has won",
            poll_s=1,
            deadline_s=DEADLINE_S,
        )
        wait_until(
            lambda: downloads.download() > pretrained_ratio + HIT_RATIO_GAIN_MIN,
            "the hit ratio has risen",
            deadline_s=DEADLINE_S,
        )
        assert node.get_json("/api/v1/status")[1]["slab"]["eviction"]["policy"] == "PPO, fine-tuned"
