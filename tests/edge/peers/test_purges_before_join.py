"""Purges on a node without peers, which bypass the replicated log until a second node joins."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.node_process import wait_until
from tests.support.purge_client import purge
from tests.support.recording_origin import start_tagging_origin
from tests.support.sharing import (
    get_body,
    make_sharing_cluster,
    purge_everywhere,
    read_shared,
)

pytestmark = pytest.mark.real_deadlines

PAUSING_PROGRAM = """
import asyncio, pathlib, sys
from neuro.cli.main import main
from neuro.cluster.coordination.command_batcher import CommandBatcher, LogUnavailable
from neuro.features.purge.purger import Purger

apply_locally, submit = Purger._apply_locally, CommandBatcher.submit

async def apply_and_pause(self, purge):
    applied = await apply_locally(self, purge)
    pathlib.Path(f"paused-{applied[0]}").touch()
    while not pathlib.Path("resume").exists():
        await asyncio.sleep(0.02)
    return applied

async def submit_or_fail(self, message):
    if b"/no-quorum" in message:
        raise LogUnavailable("no leader")
    return await submit(self, message)

Purger._apply_locally, CommandBatcher.submit = apply_and_pause, submit_or_fail
sys.exit(main())
"""


@pytest.mark.slow
def test_purge_on_a_single_node_reaches_a_node_that_joins_later(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(start_tagging_origin())
        cluster = stack.enter_context(make_sharing_cluster(tmp_path, origin, count=1))
        cluster.spawn(1)
        cluster.spawn(2, "--no-cluster")  # With `--join`, it serves nothing until it is a member.
        cluster.nodes[1].wait_until_ready()
        cluster.nodes[2].wait_until_listening()
        get_body(
            cluster, 2, "/first"
        )  # Purge catch-up also hides the first object of an empty cache.
        kept, purged = (
            get_body(cluster, 1, "/kept"),
            {get_body(cluster, node, "/page") for node in (1, 2)},
        )

        for _ in range(3):
            assert purge(cluster.nodes[1], urls=["http://example.org/page"])[0] == 200
        assert read_shared(cluster, 1)["purge_last"] == 1
        assert get_body(cluster, 1, "/page") not in purged
        assert get_body(cluster, 2, "/page") in purged

        cluster.stop(2)
        cluster.spawn(2, "--join", "--set", "cluster.purge_lag_max=0s", members=(1, 2))
        cluster.nodes[2].wait_until_listening()
        cluster.add_member(2)
        cluster.wait_until_ready()
        purge_everywhere(cluster.nodes[1], [1, 2], urls=["http://example.org/other"])
        assert get_body(cluster, 2, "/page") not in purged
        assert get_body(cluster, 1, "/kept") == kept


@pytest.mark.slow
def test_old_image_of_the_first_node_applies_the_purges_that_it_lacks(tmp_path: Path) -> None:
    data, image = tmp_path / "1" / "data", tmp_path / "image"
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(start_tagging_origin())
        cluster = stack.enter_context(make_sharing_cluster(tmp_path, origin, count=1))

        def start_first(*args: str, members: tuple[int, ...] = (1,)) -> None:
            cluster.spawn(1, *args, members=members).wait_until_ready()
            read_metric = cluster.nodes[1].read_metric
            wait_until(lambda: not read_metric("purge_catchup_active"), "it has caught up")

        start_first()
        assert purge(cluster.nodes[1], urls=["http://example.org/other"])[0] == 200
        kept, purged = get_body(cluster, 1, "/kept"), get_body(cluster, 1, "/page")
        cluster.stop(1)
        subprocess.run(["cp", "-a", "--sparse=always", data, image], check=True)
        start_first()
        assert get_body(cluster, 1, "/page") == purged
        assert purge(cluster.nodes[1], urls=["http://example.org/page"])[0] == 200

        journal = (data / "purges").read_bytes()
        for node in (2, 3):
            cluster.spawn(node, "--join", members=(1, 2, 3)).wait_until_listening()
            cluster.add_member(node)
        cluster.wait_until_joined()
        wait_until(lambda: (data / "purges").read_bytes() != journal, "its position is recorded")
        cluster.stop(1)
        start_first()
        assert get_body(cluster, 1, "/kept") == kept, "the original keeps its cache"

        cluster.stop(1)
        shutil.rmtree(data)
        image.rename(data)
        shutil.rmtree(data / "raft")
        start_first("--join", members=(1, 2, 3))
        assert get_body(cluster, 1, "/page") != purged


@pytest.mark.slow
def test_purge_during_the_first_join_reports_its_local_effect(tmp_path: Path) -> None:
    (program := tmp_path / "program.py").write_text(PAUSING_PROGRAM)
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(start_tagging_origin())
        threads = stack.enter_context(ThreadPoolExecutor())
        cluster = stack.enter_context(make_sharing_cluster(tmp_path, origin, count=1))
        first = cluster.spawn(1, program=(sys.executable, str(program)))
        first.wait_until_ready()
        purges = []
        for number, path in enumerate(("/page", "/no-quorum"), 1):
            get_body(cluster, 1, path)
            purges.append(threads.submit(purge, first, urls=[f"http://example.org{path}"]))
            wait_until((tmp_path / "1" / f"paused-{number}").exists, "it is applied locally")
        cluster.spawn(2, "--join", members=(1, 2)).wait_until_listening()
        cluster.add_member(2)
        cluster.wait_until_joined()
        (tmp_path / "1" / "resume").touch()

        (_, report), (status, error) = (each.result() for each in purges)
        assert (report["objects"], status, error["code"]) == (1, 503, "purge_uncertain")
