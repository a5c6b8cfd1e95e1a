"""Tests of changing the size of a cache file, and of files of several terabytes."""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from neuro._core.slab import Slab
from neuro.cli.main import main
from neuro.errors import SlabFull
from tests.engine.disk.file_system import HUGE, mounted
from tests.engine.disk.mixed_site import body_at, respond
from tests.engine.disk.small_memory_slab import count, noise, open_scarce
from tests.engine.slab.arena_file import check, die_after, die_by_machine, fill, open_slab
from tests.engine.slab.slab_driver import MIB, begin, body_of, put, read
from tests.support.node_process import request, served, wait_until
from tests.support.recording_origin import RecordingOrigin

GIB, TIB = 1 << 30, 1 << 40
Bodies = dict[bytes, bytes]


def store(slab: Slab, prefix: bytes, lengths: list[int]) -> Bodies:
    bodies = {b"%b%d" % (prefix, n): body_of(prefix, n, size) for n, size in enumerate(lengths)}
    for key, body in bodies.items():
        put(slab, key, body).release()
    return bodies


def populate(path: str) -> tuple[Bodies, Bodies]:
    """Create a 40 MiB cache with uploads at its end. Returns the responses and the uploads."""
    with contextlib.closing(open_slab(path, 40)) as slab:
        responses = store(slab, b"http://a/", [100_000] * 170)
        uploads = store(slab, b"cache:/", [0, 700, 9_000, 1_500_000, *[40_000] * 80])
        for key in store(slab, b"cache:/deleted", [700, 40_000]):
            slab.delete(key)
        assert count(slab, "evictions") == 0
    return responses, uploads


def verify(slab: Slab, kept: Bodies, optional: Bodies) -> None:
    """Check that the slab has all of `kept`, some of `optional` and nothing else, and close it."""
    with contextlib.closing(slab):
        assert [key for key, body in kept.items() if read(slab, key) != body] == []
        found = {key: body for key in optional if (body := read(slab, key)) is not None}
        assert found.items() <= optional.items()
        assert slab.recovery()["objects"] == len(kept | found)


def test_growing_keeps_all_objects_and_adds_space(path: str) -> None:
    die_after(path, fill)
    with contextlib.closing(open_slab(path, 48)) as slab:
        store(slab, b"new", [MIB] * 32)
        check(slab)
        assert count(slab, "evictions") == 0


def test_growing_beyond_the_memory_moves_bodies_out_of_the_heads(path: str) -> None:
    with contextlib.closing(open_slab(path, 32)) as slab:
        bodies = store(slab, b"k", [30_000, 100_000] * 170)
        assert count(slab, "head_bytes") > 24 * MIB
    slab = open_scarce(path, 64, 32 * MIB)
    wait_until(lambda: count(slab, "head_bytes") <= 12 * MIB, "the bodies have moved")
    verify(slab, bodies, {})
    verify(open_scarce(path, 64, 32 * MIB), bodies, {})


def test_heads_beyond_their_budget_stay_until_new_bodies_need_the_memory(path: str) -> None:
    with contextlib.closing(open_slab(path, 16)) as slab:
        uploads = store(slab, b"cache:/", [1_700] * 100)
        responses = store(slab, b"http://a/", [1_700] * 7_000)
    verify(open_scarce(path), uploads | responses, {})
    with contextlib.closing(open_scarce(path)) as slab:

        def store_until_within_budget() -> bool:
            put(slab, b"large", bytes(MIB)).release()
            return count(slab, "head_bytes") <= 8 * MIB

        wait_until(store_until_within_budget, "heads are evicted")
        assert all(read(slab, key) == body for key, body in uploads.items())


@pytest.mark.parametrize("memory_mib", [8, 16])
def test_shrinking_keeps_the_uploads(path: str, memory_mib: int) -> None:
    responses, uploads = populate(path)
    verify(open_scarce(path, 16, memory_mib * MIB), uploads, responses)
    assert Path(path).stat().st_size == 16 * MIB
    verify(open_slab(path, 40), uploads, responses)


def test_shrinking_keeps_what_pending_purges_depend_on(path: str) -> None:
    def read_generation(slab: Slab) -> int:
        found = slab.acquire(b"cache:/2")
        assert found is not None
        handle = found.handle
        found.release()
        return handle >> 32

    populate(path)
    generation = read_generation(slab := open_slab(path, 40))
    die_by_machine(slab, path)
    with contextlib.closing(open_slab(path, 16)) as slab:
        assert (slab.recovery()["previous"], read_generation(slab)) == ("crashed", generation)


def test_shrinking_below_the_uploads_is_rejected_and_changes_nothing(path: str) -> None:
    responses, uploads = populate(path)
    with contextlib.closing(open_slab(path, 40)) as slab:
        uploads |= store(slab, b"cache:/more", [3 * MIB])
    for _ in range(6):  # Five unfinished recovery scans would discard the file.
        with pytest.raises(SlabFull, match="uploaded objects do not fit"):
            open_slab(path, 8)
    verify(open_slab(path, 40), uploads | responses, {})


@pytest.mark.slow
def test_a_cache_on_a_full_disk_cannot_grow_but_can_shrink(folder: Path) -> None:
    with mounted(folder, "64M") as disk:
        responses, uploads = populate(path := str(disk / "arena"))
        with pytest.raises(OSError, match="No space left"):
            open_slab(path, 80)
        assert Path(path).stat().st_size == 40 * MIB
        with (disk / "other").open("wb") as other, pytest.raises(OSError, match="No space left"):
            os.posix_fallocate(other.fileno(), 0, GIB)
        verify(open_slab(path, 40), uploads | responses, {})
        verify(open_slab(path, 16), uploads, responses)
        assert shutil.disk_usage(disk).free > 20 * MIB


@pytest.mark.release
@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
@pytest.mark.parametrize("fault", ["signal=KILL", "error=ENOSPC"])
@pytest.mark.parametrize("mib", [16, 64])
def test_a_fault_in_any_system_call_of_a_resize_loses_nothing(
    path: str, fault: str, mib: int
) -> None:
    responses, uploads = populate(original := f"{path}-original")
    script = f"from neuro._core.slab import Slab; Slab({mib * MIB}, path={path!r}).close()"
    for call in ("ftruncate", "fallocate", "fdatasync", "msync"):
        for number in itertools.count(1):
            for suffix in ("", ".checksums"):
                shutil.copy(original + suffix, path + suffix)
            tracer = ["strace", f"-etrace={call}", f"-einject={call}:{fault}:when={number}"]
            command = [*tracer, sys.executable, "-c", script]
            log = subprocess.run(command, capture_output=True, check=False).stderr
            if b"INJECTED" not in log and b"SIGKILL" not in log:
                assert number > 1
                break
            for size in (40, mib) if number % 2 else (mib,):
                verify(open_slab(path, size), uploads | (responses if mib > 40 else {}), responses)


@pytest.mark.slow
@pytest.mark.parametrize(("mib", "memory_mib"), [(16, 16), (80, 32)])
def test_kills_while_objects_move_lose_nothing(path: str, mib: int, memory_mib: int) -> None:
    responses, uploads = populate(original := f"{path}-original")
    rng = random.Random(mib)
    for _ in range(int(os.environ.get("RESIZE_KILLS", "4"))):
        shutil.copy(original, path)
        if (child := os.fork()) == 0:
            try:
                with contextlib.closing(open_scarce(path, mib, memory_mib * MIB)):
                    signal.pause()
            finally:
                os._exit(1)
        time.sleep(rng.uniform(0, 0.06))
        os.kill(child, signal.SIGKILL)
        assert os.waitpid(child, 0)[1] == signal.SIGKILL
        verify(open_slab(path, mib), uploads | (responses if mib > 40 else {}), responses)


@pytest.mark.release
def test_worker_replacement_resizes_the_cache_or_keeps_the_old_size(folder: Path) -> None:
    file, arena = folder / "node.toml", folder / "data" / "arena"
    file.write_text('[node]\ncache_size = "32MiB"\n')
    bodies = {f"/cache/{number}": noise(str(number), MIB) for number in range(20)}
    with served(folder, "--config", str(file), "--no-cluster", memory="") as node:
        for target, body in bodies.items():
            assert request(node.edge, "PUT", target, body)[0] == 201
        for target in (deleted := list(bodies)[:10]):
            assert request(node.edge, "DELETE", target)[0] == 204
        for step, (wanted, expected) in enumerate([(64, 64), (8, 64), (16, 16)]):
            file.write_text(f'[node]\ncache_size = "{wanted}MiB"\n')
            node.replace_worker()
            wait_until(lambda: node.find_all("cache restored")[step:], "the scan")  # noqa: B023
            assert arena.stat().st_size == expected * MIB
            for target, body in bodies.items():
                status, _, found = node.get(target)
                assert status == 404 if target in deleted else found == body
        assert "cannot shrink the cache" in node.log_file.read_text()


@pytest.mark.slow
def test_objects_survive_growing_and_shrinking_across_256_gib(folder: Path) -> None:
    with mounted(folder, *HUGE) as disk:
        responses, uploads = populate(path := str(disk / "arena"))
        with contextlib.closing(open_scarce(path, 300 << 10, 128 * MIB)) as slab:
            reservations = [begin(slab, b"reserved", 64 * GIB) for _ in range(4)]
            uploads |= store(slab, b"cache:/far", [3 * MIB, *[5_000] * 500])
            for each in reservations:
                each.abort()
        for mib in (600 << 10, 64):
            verify(open_scarce(path, mib, 128 * MIB), uploads | responses, {})


@pytest.mark.slow
def test_page_tables_of_data_that_has_left_memory_are_freed(path: str) -> None:
    def read_table_kib() -> int:
        return int(Path("/proc/self/status").read_text().partition("VmPTE:")[2].split()[0])

    with contextlib.closing(open_scarce(path, 512, 8 * MIB)) as slab:
        body, before_kib = noise("body", MIB), read_table_kib()
        for number in range(200):
            put(slab, b"%d" % number, body).release()
        assert read_table_kib() - before_kib < 200  # Half of what 200 MiB need.
        assert Path("/proc/self/maps").read_text().count(f"{path}\n") == 1
        assert read(slab, b"7") == body


def prefer_pages(arena: Path, offset: int, page_count: int) -> None:
    """Mark pages as left by an unfinished fill, so that the next process allocates them first."""
    with contextlib.closing(Slab(8 * MIB)) as slab:
        recorded_class = len(slab.stats()["size_classes"])
    within = offset % (256 * GIB)
    with arena.open("r+b") as file:
        file.seek(offset - within + 8192 + within // MIB)
        file.write(bytes([recorded_class]) * page_count)


@pytest.mark.slow
def test_node_serves_objects_beyond_4_tib_and_keeps_them_after_a_kill(folder: Path) -> None:
    targets = [f"/{kind}/{n}/a" for kind in ("plain", "chunked") for n in (500, 40_000, 9_000_000)]
    upload, offset, host = noise("upload", 2 * MIB), 7 * TIB + GIB, {"Host": "site.test"}
    with mounted(folder, *HUGE) as disk, RecordingOrigin() as origin:
        origin.default = respond
        args = ["--origin", origin.url, "--no-cluster", "--cache-size", "8TiB"]
        args += ["--set", "objects.hosts=127.0.0.1"]
        with served(folder, *args) as node:
            node.signal(signal.SIGKILL)
        prefer_pages(disk / "arena", offset, 48)
        for is_first in (True, False):
            with served(folder, *args) as node:
                wait_until(lambda: node.find("cache restored"), "the scan ends")
                if is_first:
                    token = {"Authorization": f"Bearer {(disk / 'token').read_text().strip()}"}
                    assert request(node.edge, "PUT", "/cache/a", upload, token)[0] == 201
                for target in targets * 2:
                    assert request(node.edge, "GET", target, headers=host)[2] == body_at(target)
                assert node.get("/cache/a")[2] == upload
                assert len(origin.take()) == (len(targets) if is_first else 1)
                admin = ["--admin", str(node.admin), "--token-file", str(disk / "token")]
                assert main(["ctl", "purge", f"http://site.test{targets[0]}", *admin]) == 0
                node.signal(signal.SIGKILL)
        with (disk / "arena").open("rb") as file:
            content = os.pread(file.fileno(), 48 * MIB, offset)
        assert upload[:100] in content
        assert all(each.encode() in content and body_at(each)[:100] in content for each in targets)
