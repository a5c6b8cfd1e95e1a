"""The demo of `make serve` and of the single binary, from its banner to its last process."""

from __future__ import annotations

import itertools
import shutil
import signal
import subprocess
import time
from functools import partial
from typing import TYPE_CHECKING

import pytest

from neuro.testbed.cluster import CONFIG_NAME
from neuro.testbed.cluster_state import ClusterLocation
from neuro.testbed.demo.race import PERIOD_S
from neuro.testbed.demo_cluster import Demo
from neuro.testbed.http_client import fetch
from tests.distribution.demo_viewer import (
    compare_waits,
    wait_until_all_cache,
    watch_as_a_newcomer,
    watch_the_race,
)
from tests.support.demo import read_race, running_demo
from tests.support.node_process import DEADLINE_S, SLOW_POLL_S, wait_until
from tests.support.ports import reserve_ports
from tests.support.program import find_single_binary
from tests.support.programs import environment_program

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.slow

CONTROL_S = 180
CONTROL_WINDOW_S = 60


def test_single_binary_contains_the_recipes(tmp_path: Path) -> None:
    args = ("config", "init", "-", "--for", "django", f"--admin=127.0.0.1:{reserve_ports(1)[0]}")
    said = subprocess.check_output([find_single_binary(), *args], cwd=tmp_path, text=True)
    assert 'recipe = "django"' in said.splitlines()


def test_the_demo_predicts_survives_its_leader_and_ends_with_its_command(tmp_path: Path) -> None:
    with running_demo([str(find_single_binary())], tmp_path, "--auto-ports") as demo:
        assert "simulated visitors" in demo.banner
        assert b"assets/" in fetch(demo.dashboard, "/").body
        miss = fetch(demo.site, "/hello")
        wait_until(lambda: fetch(demo.site, "/hello").is_hit, "a hit", poll_s=SLOW_POLL_S)
        assert (miss.is_hit, fetch(demo.site, "/hello").body) == (False, miss.body)
        fetch(demo.site, "/cache/hello.txt", method="PUT", body=b"Hello")
        assert fetch(demo.site, "/cache/hello.txt").body == b"Hello"

        def has_learned() -> bool:
            nodes = demo.read("learning")["nodes"]
            rows = [row for node in nodes if node["links"] for row in node["predictions"]]
            return len(nodes) == 3 and any(row["opened"] == row["predicted"] for row in rows)

        def has_raced() -> bool:
            periods = read_race(demo.dashboard)
            return any(each["neurocache"]["clicks"] and each["plain"]["clicks"] for each in periods)

        leader = 0

        def find_leader() -> int:
            nonlocal leader
            leader = int(demo.read("status")["store"]["leader"])
            return leader

        wait_until(has_learned, "a correct prediction", poll_s=SLOW_POLL_S)
        wait_until(has_raced, "both caches have served clicks", poll_s=SLOW_POLL_S)
        wait_until_all_cache(demo, b"Where will you")
        post = partial(fetch, demo.site, method="POST", timeout_s=DEADLINE_S)
        cookie = post("/login", body=b"password=demo").headers["set-cookie"].partition(";")[0]
        post("/admin/", body=b"headline=Edited", headers={"Cookie": cookie})
        wait_until_all_cache(demo, b"Edited")
        # A busy host can cause an election at any time, so the leader is looked up only once.
        wait_until(find_leader, "a leader", poll_s=SLOW_POLL_S)
        demo.paste(demo.stop_leader.replace("--node leader", f"--node {leader}"))
        assert b"Slow Trails" in fetch(demo.site, "/").body
        assert leader in [gap["node"] for gap in demo.read("learning")["gaps"]]
        demo.paste(demo.restart)
        assert len(demo.list_processes()) > 5
        demo.process.kill()
        wait_until(lambda: not demo.list_processes(), "no process is left", poll_s=SLOW_POLL_S)
    assert not list(tmp_path.rglob("node-*"))


@pytest.mark.release
@pytest.mark.parametrize("how", ["SIGTERM", "SIGHUP", "test stop"])
def test_no_process_outlives_the_demo(tmp_path: Path, how: str) -> None:
    with running_demo([environment_program("neurocache")], tmp_path, "--auto-ports") as demo:
        if how == "test stop":
            demo.paste(demo.stop_leader.removesuffix("--node leader"))
        else:
            demo.process.send_signal(signal.Signals[how])
        assert demo.process.wait(DEADLINE_S) == (-signal.SIGHUP if how == "SIGHUP" else 0)
        wait_until(lambda: not demo.list_processes(), "no process is left", poll_s=SLOW_POLL_S)


@pytest.mark.release
def test_both_lines_of_the_race_agree_without_the_features(tmp_path: Path) -> None:
    """The control experiment: the demo's own nodes get the configuration of the plain cache."""
    location = ClusterLocation("control", tmp_path)
    with location.locked():
        demo = Demo.plan(location, print, has_auto_ports=True)
    shutil.copy(demo.plain_cache.location.directory / CONFIG_NAME, location.directory)
    try:
        demo.start()
        while len(periods := read_race(demo.dashboard_port)) < CONTROL_S // PERIOD_S:
            time.sleep(1)
    finally:
        demo.stop()
    # On a slow host, another period may have ended before the last poll.
    measured = periods[: CONTROL_S // PERIOD_S]
    for window in itertools.batched(measured, CONTROL_WINDOW_S // PERIOD_S, strict=True):
        assert compare_waits(window) == pytest.approx(1, abs=0.05)


@pytest.mark.release
@pytest.mark.needs("chromium")
async def test_the_race_shows_fine_tuning_and_a_shift_of_the_traffic(tmp_path: Path) -> None:
    print(await watch_the_race(find_single_binary(), tmp_path))


@pytest.mark.release
@pytest.mark.needs("chromium")
async def test_a_newcomer_sees_learning_changes_and_an_election(tmp_path: Path) -> None:
    print(await watch_as_a_newcomer(find_single_binary(), tmp_path))
