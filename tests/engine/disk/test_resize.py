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
from collections.abc import Generator
from pathlib import Path

import pytest

from neuro._core.slab import Slab, purge_sweep
from neuro.cli.main import main
from neuro.engine.cache.purge_rule import Purge, pack_rules, parse_selector
from neuro.errors import SlabFull
from tests.engine.disk.file_system import HUGE, mounted
from tests.engine.disk.mixed_site import body_at, respond
from tests.engine.disk.small_memory_slab import count, noise, open_scarce
from tests.engine.slab.arena_file import (
    PAGE,
    check,
    die_after,
    die_by_machine,
    edit_superblock,
    fill,
    open_slab,
)
from tests.engine.slab.slab_driver import MIB, begin, body_of, put, read
from tests.support.node_process import request, served, wait_until
from tests.support.recording_origin import RecordingOrigin

GIB, TIB = 1 << 30, 1 << 40
Bodies = dict[bytes, bytes]
needs_strace = pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")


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
@pytest.mark.slow
def test_shrinking_keeps_the_uploads(path: str, memory_mib: int) -> None:
    responses, uploads = populate(path)
    verify(open_scarce(path, 16, memory_mib * MIB), uploads, responses)
    assert Path(path).stat().st_size == 16 * MIB
    verify(open_slab(path, 40), uploads, responses)


@pytest.mark.slow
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


@pytest.mark.slow
def test_shrinking_below_the_uploads_is_rejected_and_changes_nothing(path: str) -> None:
    responses, uploads = populate(path)
    with contextlib.closing(open_slab(path, 40)) as slab:
        uploads |= store(slab, b"cache:/more", [3 * MIB])
    for _ in range(6):  # Five unfinished recovery scans would discard the file.
        with pytest.raises(SlabFull, match="uploaded objects do not fit"):
            open_slab(path, 8)
    with pytest.raises(SlabFull):  # Most heads would not fit into this memory.
        open_scarce(path, 9, 8 * MIB)
    verify(open_slab(path, 40), uploads | responses, {})


def scatter(path: str) -> tuple[Bodies, Bodies]:
    """Create a 32 MiB cache with uploads on all used pages. Returns the responses and the uploads."""
    responses, uploads = Bodies(), Bodies()
    with contextlib.closing(open_slab(path, 32)) as slab:
        for number in range(40):
            responses |= store(slab, b"http://a/%d/" % number, [1_700] * 250)
            uploads |= store(slab, b"cache:/%d/" % number, [1_700])
        for _ in range(2):  # A replacement leaves a record in the journal.
            uploads |= store(slab, b"cache:/large", [1_200_000, 30_000, 30_000])
        assert count(slab, "evictions") == 0
        die_by_machine(slab, path)
    return responses, uploads


def await_verified(slab: Slab, uploads: Bodies) -> Slab:
    """Wait until the long bodies are served, which after a host crash needs their verification."""
    wait_until(lambda: all(read(slab, key) is not None for key in uploads), "uploads are served")
    return slab


@pytest.mark.slow
def test_shrinking_packs_scattered_uploads_and_keeps_other_pages(path: str) -> None:
    responses, uploads = scatter(path)
    slab = await_verified(open_slab(path, 16), uploads)
    assert count(slab, "objects_live") > 4_000
    verify(slab, uploads, responses)


def test_shrinking_moves_only_part_of_an_upload_that_would_not_fit_twice(path: str) -> None:
    with contextlib.closing(Slab(32 * MIB, path=path, object_bytes_max=16 * MIB)) as slab:
        responses = store(slab, b"http://a/", [MIB] * 12)
        put(slab, b"cache:/a", body := noise("a", 12 * MIB), is_length_known=False).release()
    verify(open_slab(path, 18), {b"cache:/a": body}, responses)


@pytest.mark.slow
def test_scattered_uploads_do_not_defeat_the_memory_limit(path: str) -> None:
    responses, uploads = scatter(path)
    with contextlib.closing(await_verified(open_scarce(path, 64, 12 * MIB), uploads)) as slab:
        wait_until(lambda: count(slab, "head_bytes") <= 12 * MIB, "the heads fit in memory")

        def store_until_within_budget() -> bool:
            put(slab, b"large", bytes(MIB)).release()
            return count(slab, "head_bytes") <= 6 * MIB

        wait_until(store_until_within_budget, "heads are evicted")
        assert all(read(slab, key) == body for key, body in uploads.items())
        assert sum(read(slab, key) == body for key, body in responses.items()) > 1_000


def test_a_restart_keeps_heads_that_are_within_their_allowance(path: str) -> None:
    with contextlib.closing(open_slab(path, 16)) as slab:
        bodies = store(slab, b"k", [100_000] * 90)
        assert 8 * MIB < (head_bytes := count(slab, "head_bytes")) <= 12 * MIB
    verify(open_scarce(path), bodies, {})
    with contextlib.closing(open_slab(path, 96)) as slab:
        assert count(slab, "head_bytes") == head_bytes


def await_move(slab: Slab) -> None:
    """Spin until the first object has moved, because all of them take only milliseconds."""
    wait_until(lambda: any(count(slab, "objects_relocated") for _ in range(1_000)), "a move")


@pytest.mark.slow
def test_removals_and_closing_work_while_bodies_move(tmp_path: Path) -> None:
    path = str(tmp_path / "arena")
    with contextlib.closing(open_slab(path, 32)) as slab:
        kept, deleted, _ = (store(slab, b"http://%c/" % host, [30_000] * 240) for host in b"kdp")
    shutil.copy(path, other := f"{path}-other")
    await_move(slab := Slab(96 * MIB, path=other, memory_bytes=32 * MIB))
    slab.close()
    await_move(slab := Slab(96 * MIB, path=path, memory_bytes=32 * MIB))
    purge = Purge(1, 1_000, False, "test", (parse_selector("host", "p"),))
    rules = pack_rules([(purge, slab.generation())])
    purge_sweep(slab, rules.text, rules.rules, rules.counts, rules.wall_s, False, 0)
    for key in deleted:
        slab.delete(key)
    slab.close()
    verify(open_slab(path, 96), kept, {})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("RESIZE_SEEDS", "2"))))
def test_random_resizes_match_a_model(tmp_path: Path, seed: int) -> None:
    path = str(tmp_path / "arena")
    rng, data, model, mib = random.Random(seed), noise("model", 3 * MIB), Bodies(), 32
    keys = [b"cache:/%d" % n for n in range(rng.choice([20, 100, 400]))]
    keys += [b"http://a/%d" % n for n in range(500)]

    def read_all(slab: Slab) -> Bodies:
        found = {key: body for key in keys if (body := read(slab, key)) is not None}
        assert [key for key, body in found.items() if model.get(key) != body] == []
        return found

    for _ in range(5):
        with contextlib.closing(open_slab(path, mib)) as slab:
            for key in rng.choices(keys, k=300):
                at, length = rng.randrange(MIB), min(2 * MIB, int(rng.lognormvariate(9, 2)))
                model[key] = data[at : at + length]
                put(slab, key, model[key], is_length_known=rng.random() < 0.8).release()
            for key in rng.choices(keys, k=100):
                slab.delete(key)
                model.pop(key, None)
            model = read_all(slab)
        wanted, memory_mib = rng.choice([12, 16, 20, 24, 32, 48]), rng.choice([0, 0, 8, 16])
        try:
            slab = open_scarce(path, wanted, memory_mib * MIB)
            keeps_all, mib = wanted >= mib and not memory_mib, wanted
        except SlabFull:
            slab, keeps_all = open_slab(path, mib), True
        with contextlib.closing(slab):
            lost = model.keys() - read_all(slab).keys()
        assert [key for key in lost if keeps_all or key.startswith(b"cache:")] == []


def trace_resize(path: str, mib: int, memory_mib: int, *options: str) -> list[str]:
    """Return a command that opens and closes a cache under strace."""
    call = f"Slab({mib * MIB}, path={path!r}, memory_bytes={memory_mib * MIB}).close()"
    return ["strace", *options, sys.executable, "-c", f"from neuro._core.slab import Slab; {call}"]


def read_at_syncs(path: str, mib: int, memory_mib: int) -> Generator[bytes]:
    """Resize a cache, and yield the contents of its file at every sync."""
    options = ("-P", path, "-etrace=fdatasync", "-einject=fdatasync:signal=STOP")
    command = trace_resize(path, mib, memory_mib, *options)
    with subprocess.Popen(command, stderr=subprocess.PIPE, process_group=0) as tracer:
        try:
            for line in tracer.stderr or ():
                if b"stopped by SIGSTOP" in line:
                    yield Path(path).read_bytes()
                    os.killpg(tracer.pid, signal.SIGCONT)
        except BaseException:
            os.killpg(tracer.pid, signal.SIGKILL)
            raise
    assert tracer.returncode == 0


@pytest.mark.release
@needs_strace
@pytest.mark.parametrize(("mib", "memory_mib"), [(16, 16), (33, 12)])
def test_a_power_failure_in_a_resize_loses_no_upload(
    tmp_path: Path, mib: int, memory_mib: int
) -> None:
    path = str(tmp_path / "arena")
    _, uploads = scatter(original := f"{path}-original")
    rng, image_count = random.Random(mib), 0
    with contextlib.closing(read_at_syncs(original, mib, memory_mib)) as images:
        for old, new in itertools.pairwise(images):
            blocks = (slice(at, at + PAGE) for at in range(2 * PAGE, len(new), PAGE))
            changed = [block for block in blocks if old[block] != new[block]]
            rng.shuffle(changed)
            for unwritten in (changed[::2], changed[1::2]) if changed else ():
                image, image_count = bytearray(new), image_count + 1
                for block in unwritten:
                    image[block] = old[block]
                Path(path).write_bytes(image)
                edit_superblock(path, 40, bytes(16))
                with contextlib.closing(await_verified(open_slab(path, mib), uploads)) as slab:
                    assert all(read(slab, key) == body for key, body in uploads.items())
    assert image_count >= 12


@pytest.mark.slow
@needs_strace
def test_kills_during_the_scans_of_a_shrink_do_not_discard_the_file(tmp_path: Path) -> None:
    path = str(tmp_path / "arena")
    responses, uploads = populate(path)
    command = trace_resize(path, 16, 16, "-etrace=mincore", "-einject=mincore:signal=KILL")
    for _ in range(5):
        assert b"SIGKILL" in subprocess.run(command, capture_output=True, check=False).stderr
    verify(open_slab(path, 16), uploads, responses)


@pytest.mark.release
@needs_strace
def test_a_read_error_fails_a_shrink_and_loses_no_upload(tmp_path: Path) -> None:
    path = str(tmp_path / "arena")
    responses, uploads = populate(original := f"{path}-original")
    shutil.copy(original, path)
    tracer = trace_resize(path, 16, 16, "-etrace=madvise")
    calls = subprocess.run(tracer, capture_output=True, check=True).stderr.splitlines()
    reads = [number for number, line in enumerate(calls, 1) if b"POPULATE_READ" in line]
    for number in reads[::5]:
        shutil.copy(original, path)
        tracer = trace_resize(
            path, 16, 16, "-etrace=madvise", f"-einject=madvise:error=EFAULT:when={number}"
        )
        subprocess.run(tracer, capture_output=True, check=False)
        verify(open_slab(path, 16), uploads, responses)
    assert len(reads) > 30


@pytest.mark.slow
@needs_strace
def test_a_hole_in_the_mapping_ends_the_process_with_a_message(path: str) -> None:
    script = f"""from tests.engine.slab.slab_driver import *
slab = Slab(512 * MIB, path={path!r}, memory_bytes=8 * MIB)
for number in range(24): put(slab, b"%d" % number, bytes(MIB)).release()"""

    def run(*options: str) -> bytes:
        Path(path).unlink(missing_ok=True)
        command = ["strace", "-etrace=mmap,msync", *options, sys.executable, "-c", script]
        return subprocess.run(command, capture_output=True, check=False).stderr

    before = run().partition(b"MAP_SHARED|MAP_FIXED")[0]
    first = before.count(b"mmap(") + 2
    failure = f"-einject=mmap:error=ENOMEM:when={first}"
    assert b"exited with 0" in run(failure)
    assert b"no longer mapped" in run(failure, "-einject=msync:error=ENOMEM:when=2+")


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
@needs_strace
@pytest.mark.parametrize("fault", ["signal=KILL", "error=ENOSPC"])
@pytest.mark.parametrize("mib", [16, 64])
def test_a_fault_in_any_system_call_of_a_resize_loses_nothing(
    tmp_path: Path, fault: str, mib: int
) -> None:
    path = str(tmp_path / "arena")
    responses, uploads = populate(original := f"{path}-original")
    for call in ("ftruncate", "fallocate", "fdatasync", "msync"):
        for number in itertools.count(1):
            for suffix in ("", ".checksums"):
                shutil.copy(original + suffix, path + suffix)
            options = [f"-etrace={call}", f"-einject={call}:{fault}:when={number}"]
            command = trace_resize(path, mib, mib, *options)
            log = subprocess.run(command, capture_output=True, check=False).stderr
            if b"INJECTED" not in log and b"SIGKILL" not in log:
                assert number > 1
                break
            for size in (40, mib) if number % 2 else (mib,):
                verify(open_slab(path, size), uploads | (responses if mib > 40 else {}), responses)


@pytest.mark.slow
def test_kills_while_responses_move_lose_nothing(tmp_path: Path) -> None:
    path = str(tmp_path / "arena")
    responses, uploads = populate(original := f"{path}-original")

    def kill_and_verify() -> bool:
        shutil.copy(original, path)
        if (child := os.fork()) == 0:
            try:
                await_move(slab := Slab(80 * MIB, path=path, memory_bytes=28 * MIB))
                os._exit(0 if count(slab, "objects_filling") else 2)
            finally:
                os._exit(1)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in (0, 2)
        verify(open_slab(path, 80), uploads | responses, {})
        return code == 0

    assert any(kill_and_verify() for _ in range(50)), "no process ended during a copy"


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
                admin += ["--timeout=60s"]
                assert main(["ctl", "purge", f"http://site.test{targets[0]}", *admin]) == 0
                node.signal(signal.SIGKILL)
        with (disk / "arena").open("rb") as file:
            content = os.pread(file.fileno(), 48 * MIB, offset)
        assert upload[:100] in content
        assert all(each.encode() in content and body_at(each)[:100] in content for each in targets)
