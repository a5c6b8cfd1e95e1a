"""Learned navigation survives a crash, and an erasure reaches every copy of it."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from neuro.cluster.metadata.access_patterns import AccessPattern
from neuro.features.learning.counts.erasure import Erasure
from neuro.features.learning.train.gpt_task import find_page_views
from neuro.util.units import Address
from tests.support.cluster import Cluster
from tests.support.node_process import (
    clean_environment,
    request,
    running_origin,
    wait_until,
)
from tests.support.program import SOURCES

HEADERS = {"Host": "site.test", "User-Agent": "Mozilla/5.0 (X11; Linux x86_64) Firefox/140.0"}


def ctl(admin: Address, *args: str) -> str:
    command = [*SOURCES, "ctl", "predict", *args, "--admin", str(admin), "--timeout=60s"]
    return subprocess.check_output([*command, "-o", "json"], text=True, env=clean_environment())


@pytest.mark.extended
@pytest.mark.real_deadlines
def test_crashed_node_keeps_navigation_except_what_was_erased_meanwhile(tmp_path: Path) -> None:
    def read_saved() -> bytes:
        return b"".join(file.read_bytes() for file in (tmp_path / "3").rglob("counts"))

    with (
        running_origin() as origin,
        Cluster(tmp_path, "--origin", origin.url, memory="64MiB") as cluster,
    ):
        cluster.start()
        cluster.wait_until_joined()
        first, _, third = cluster.nodes.values()
        for client, page in enumerate(["/kept"] * 3 + ["/%C3%A9"] * 3, 1):
            for path in ("/start", page):
                request(third.edge, "GET", path, None, HEADERS, client=f"127.0.1.{client}")
        wait_until(lambda: b"/%C3%A9" in read_saved(), "the table is saved")
        cluster.kill(3)
        forget = ("model", "forget", "--url-prefix", "https://site.test/é")
        wait_until(lambda: json.loads(ctl(first.admin, *forget))["is_replicated"], "a quorum")
        cluster.spawn(3).wait_until_ready()
        wait_until(lambda: b"/%C3%A9" not in read_saved(), "the erasure reaches the file")
        found = json.loads(ctl(third.admin, "next", "http://site.test/start"))["successors"]
    assert [(each["url"], each["may_fetch"]) for each in found] == [("http://site.test/kept", True)]


def test_training_skips_page_views_from_before_an_erasure() -> None:
    urls = b"http://a/", b"http://a/old"
    sessions = [AccessPattern(b"c", at_s, urls, (0, 20)) for at_s in (100, 300)]
    views = find_page_views(sessions, [Erasure("1", "https://a/o", 200)])
    assert [at_s for _, at_s, _ in views] == [100, 300, 302]
