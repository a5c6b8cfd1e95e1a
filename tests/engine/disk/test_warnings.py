"""Memory and disk warnings at startup, in `doctor` and at run time."""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from neuro.cli.ctl.status import _describe_node
from neuro.cli.local.doctor_checks import CheckResult, check_cache
from neuro.cli.main import main
from neuro.config import cache_sizing, load_config
from neuro.engine.storage import ObjectStore, RestoreStatus
from neuro.errors import StartError
from neuro.server.reports.alerts import evaluate_alerts
from neuro.server.reports.capacity_monitor import STEPS, CapacityMonitor, check_counters
from neuro.server.reports.node_status import describe_status
from neuro.server.startup_resources import RestoreLogger, open_store, report_disk_progress
from neuro.server.supervisor.channel import Channel, Kind
from neuro.telemetry.stat_declarations import add_stats
from neuro.util.units import Address
from tests.config.flags import make_flags
from tests.engine.slab.slab_driver import MIB, put
from tests.support.admin_node import run_admin
from tests.support.node_process import served, wait_until
from tests.support.ports import reserve_port
from tests.support.waiting import Until
from tests.telemetry.samples import slab_stats


@pytest.fixture
def in_memory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as name:
        yield Path(name)


def examine(folder: Path, **flags: str) -> list[CheckResult]:
    given = {"--data": str(folder / "data"), "--admin": f"127.0.0.1:{reserve_port()}"}
    given |= make_flags(**flags)
    return [*check_cache(load_config(given, {}, directory=folder).config)]


def test_doctor_says_what_is_memory_and_what_is_disk(folder: Path) -> None:
    (whole,) = examine(folder, memory="32MiB")
    assert cache_sizing.describe_sizes(1_000 * MIB, 1_000 * MIB).startswith("1000 MiB ")
    assert whole.text == "32 MiB on disk, all of it also in memory"
    (part,) = examine(folder, cache_size="64MiB", memory="16MiB")
    assert part.text == "64 MiB on disk, up to 16 MiB of it also in memory"


def test_memory_that_was_lowered_names_the_size_that_keeps_the_cache(folder: Path) -> None:
    (lowered,) = cache_sizing.check_memory_size(folder, 1_500 * MIB, 1_500 * MIB, 144 * MIB)
    assert (lowered.code, "144 MiB" in lowered.text) == ("memory_lowered", True)
    assert "--cache-size 1500MiB" in lowered.fix
    assert not [*cache_sizing.check_memory_size(folder, 1_500 * MIB, None, 144 * MIB)]
    assert not [*cache_sizing.check_memory_size(folder, 144 * MIB, 1_500 * MIB, 144 * MIB)]


@pytest.mark.slow
def test_tmpfs_is_never_reported_as_disk(
    in_memory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def is_warned(**flags: str) -> bool:
        return any("tmpfs" in finding.text for finding in examine(in_memory, **flags))

    assert not is_warned(memory="16MiB")
    assert is_warned(cache_size="24MiB", memory="16MiB")
    with served(in_memory, "--cache-size", "24MiB", "--no-cluster") as node:
        assert "24 MiB on disk, up to 16 MiB" in (node.find("ready") or {})["cache"]
        assert "`--data`" in (node.find("cache warning raised") or {})["fix"]
        assert "disk_is_memory" in node.get_json("/readyz")[1]["warnings"]
        assert "tmpfs" in evaluate_alerts(node.get_json("/api/v1/status")[1], [])[0]["text"]
        assert is_warned(admin=str(node.admin), memory="16MiB"), "the node knows better"
        metrics = node.get("/metrics", admin=True)[2]
        assert b"\nneurocache_cache_memory_max_bytes 1.6777216e+07" in metrics
        assert (
            main(["ctl", "status", "-o", "table", "--timeout=60s", "--admin", str(node.admin)]) == 0
        )
    told = capsys.readouterr()
    assert all(text in told.out for text in ("of 24 MiB", "of 16 MiB", "tmpfs"))


@pytest.fixture
def small_disk(folder: Path) -> Iterator[Path]:
    size = f"size={cache_sizing.FREE_BYTES_MIN + 16 * MIB}"
    mount = ["mount", "-t", "tmpfs", "-o", size, "tmpfs", str(folder)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        pytest.skip("only root may mount a small disk")
    yield folder
    subprocess.run(["umount", "--lazy", str(folder)], check=True)


@pytest.mark.root
async def test_full_disk_warns_once_until_space_is_freed(
    small_disk: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "neuro.server")
    assert [found.level for found in examine(small_disk, memory="8MiB")] == ["ok"]
    assert [found.level for found in examine(small_disk, memory="32MiB")] == ["ok", "warn"]
    node = load_config({"--data": str(small_disk), "--memory": "8MiB"}, {}).config.node
    with contextlib.closing(ObjectStore.open(8 * MIB, path=str(small_disk / "arena"))) as store:
        watch = CapacityMonitor(node, store)
        await watch.check()
        assert watch.describe()["warnings"] == []
        with tempfile.TemporaryFile(dir=small_disk) as other:
            os.posix_fallocate(other.fileno(), 0, 16 * MIB)
            await watch.check()
            await watch.check()
            assert [one["code"] for one in watch.describe()["warnings"]] == ["disk_full"]
        await watch.check()
        assert watch.describe()["warnings"] == []
    assert [record.levelname for record in caplog.records] == ["WARNING", "INFO"]


def warning_codes(*steps: dict[str, int]) -> list[str]:
    """Return the warning codes of a cache with 1,000 MiB of memory after these counter increments."""
    samples = [slab_stats(size_classes=[], memory_bytes_max=1_000 * MIB)]
    for step in steps:
        samples.append(add_stats(samples[-1], slab_stats(size_classes=[], **step)))
    return [trouble.code for trouble in check_counters(samples[-STEPS - 1 :])]


def pressed(taken_mib: int, read_mib: int) -> dict[str, int]:
    return {"reclaimed_bytes": taken_mib * MIB, "disk_read_bytes": read_mib * MIB}


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([{"disk_errors": 1}], ["disk_failing"]),
        ([{"sync_failures": 1}], ["disk_failing"]),
        ([{"disk_reads": 100, "disk_read_us": 100 * 200_000}], ["disk_slow"]),
        ([{"disk_reads": 100, "disk_read_us": 100 * 20_000}], []),
        ([{"disk_reads": 3, "disk_read_us": 3_000_000}], []),
        ([pressed(20, 20)] * STEPS, ["memory_reclaimed"]),
        ([pressed(300, 300)] * 3, []),  # Idle memory is reclaimed in one burst.
        ([pressed(1, 500)] * STEPS, []),  # Little memory is reclaimed.
        ([pressed(50, 1)] * STEPS, []),  # The reclaimed memory is not requested again.
    ],
)
def test_counters_warn_for_a_minute(steps: list[dict[str, int]], expected: list[str]) -> None:
    assert warning_codes(*steps) == expected
    assert warning_codes(*steps, *[{}] * STEPS) == []


class SlowScan(ObjectStore):
    """A store whose scan progress the test controls. A real scan ends too fast to observe."""

    found = RestoreStatus(7, 3 * MIB, 0, 0, 2_000_000, "killed", is_scanning=True)

    def restore_status(self) -> RestoreStatus:
        return self.found


async def test_a_long_scan_says_how_much_it_has_found_so_far(
    folder: Path, caplog: pytest.LogCaptureFixture, until: Until
) -> None:
    async with run_admin(folder) as admin:
        document: Any = describe_status(admin.services)
    caplog.clear()
    caplog.set_level(logging.INFO, "neuro.server")
    with contextlib.closing(SlowScan.open(8 * MIB)) as store:
        watch = CapacityMonitor(load_config({"--data": str(folder)}, {}).config.node, store)
        await watch.check()
        document["slab"] |= watch.describe()
        lines = _describe_node(Address("127.0.0.1", 9001), document)
        assert lines["restore"] == "7 objects, 3 MiB found so far"
        async with RestoreLogger(store):
            store.found = dataclasses.replace(store.found, objects=8, duration_us=9_000_000)
            await until(lambda: len(caplog.records) == 2)
            store.found = dataclasses.replace(store.found, objects=9, is_scanning=False)
            await until(lambda: "cache restored" in caplog.messages)
            assert [vars(record)["objects"] for record in caplog.records] == [7, 8, 9]
            assert watch.describe()["restoring"] is None


async def test_a_cache_that_outgrows_its_memory_names_the_size_that_it_needs(
    path: str, caplog: pytest.LogCaptureFixture, until: Until
) -> None:
    with contextlib.closing(ObjectStore.open(16 * MIB, path=path)) as store:
        for number in range(9_000):
            put(store.slab, b"%d" % number, bytes(1_700)).release()
    with contextlib.closing(ObjectStore.open(64 * MIB, path=path, memory_bytes=16 * MIB)) as store:
        async with RestoreLogger(store):
            await until(lambda: "outgrown its memory" in caplog.text)
    assert vars(caplog.records[-1])["fix"] == "set `--memory` to at least 30MiB"


@pytest.mark.root
def test_growing_leaves_space_for_checksums_and_logs(small_disk: Path) -> None:
    def resize(size: str) -> None:
        open_store(load_config({"--data": str(small_disk), "--memory": size}, {}).config).close()

    resize("8MiB")
    with pytest.raises(StartError, match="cannot grow the cache"):
        resize("16MiB")
    resize("15MiB")


def test_a_start_that_uses_the_disk_keeps_asking_for_time(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.server.startup_resources.PROGRESS_INTERVAL_S", 0.001)
    worker, supervisor = Channel.open_pair()
    with worker.socket, supervisor.socket, report_disk_progress(worker):
        for name in "ab":
            (folder / name).write_bytes(bytes(4_096))
            wait_until(lambda: (got := supervisor.receive()) and got.kind == Kind.RESIZING, name)
