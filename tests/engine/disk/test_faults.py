"""A node keeps serving while its file system is frozen or read-only, and reports the fault.

`make soak NAME=frozen-disk` runs the first test with a freeze of 60 s.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import socket
import subprocess
import sys
import time
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from neuro.errors import SlabFull
from tests.engine.disk.file_system import frozen, inject_error, mounted, remount
from tests.engine.disk.mixed_site import body_at, respond
from tests.engine.disk.small_memory_slab import count, noise
from tests.engine.slab.arena_file import open_slab
from tests.engine.slab.slab_driver import begin, put, read
from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

FREEZE_S = float(os.environ.get("FREEZE_S", "0"))
"""Minimum duration of the freeze. It always lasts until the node has reported it."""
STORED = [f"/plain/{length}/stored" for length in (500, 40_000, 3_000_000)]
EXPIRING = "/expiring/500/page"

READ_ONLY_LAUNCHER = """
import os, sys
from neuro.util.linux_process import call_libc
NEW_NAMESPACES, MS_BIND, MS_READ_ONLY_REMOUNT = 0x10020000, 0x1000, 0x21
maps = {"setgroups": "deny", "uid_map": os.geteuid(), "gid_map": os.getegid()}
call_libc("unshare", NEW_NAMESPACES)
for name, value in maps.items():
    with open(f"/proc/self/{name}", "w") as file:
        file.write(value if name == "setgroups" else f"{value} {value} 1")
locked = os.statvfs("data").f_flag & (os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC)
for flags in (MS_BIND, MS_BIND | MS_READ_ONLY_REMOUNT | locked):
    call_libc("mount", b"data", b"data", None, flags, None)
os.execv(sys.argv[1], sys.argv[1:])
"""
"""Runs a command in a user namespace in which ./data is read-only. This does not need root."""


@pytest.fixture
def disk(folder: Path) -> Iterator[Path]:
    with mounted(folder) as top:
        yield top


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    def respond_or_revalidate(requested: RecordedRequest) -> None:
        headers = (b"Cache-Control: max-age=1", b'ETag: "1"')
        if requested.method == b"POST":
            requested.send(build_response(b"changed"))
        elif requested.target == b"/":  # `doctor` tests the site.
            requested.send(build_response(b"front page"))
        elif requested.target.decode() != EXPIRING:
            respond(requested)
        elif requested.get(b"if-none-match"):
            requested.send(build_response(b"", *headers, status=b"304 Not Modified"))
        else:
            requested.send(build_response(body_at(EXPIRING), *headers))

    with RecordingOrigin() as running:
        running.default = respond_or_revalidate
        yield running


def serve(
    disk: Path, origin: RecordingOrigin, memory: str = "16MiB"
) -> contextlib.AbstractContextManager[ServedNode]:
    return served(disk.parent, "--origin", origin.url, "--cache-size", "128MiB", memory=memory)


def is_hit(node: ServedNode, target: str) -> bool:
    """Fetch a response, verify its body, and return whether it came from the cache."""
    status, headers, body = request(node.edge, "GET", target, headers={"Host": "site.test"})
    assert (status, body == body_at(target)) == (200, True)
    return "; hit" in headers["cache-status"]


def list_warnings(node: ServedNode) -> list[str]:
    status, document = node.get_json("/readyz")
    assert status == 200, document
    return list(document.get("warnings", ()))


def assert_reported(node: ServedNode, code: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Check every place in which a node reports its health."""
    wait_until(lambda: code in list_warnings(node), "the warning")
    wait_until(lambda: any(line.get("warning") == code for line in node.log()), "the log event")
    assert b"\nneurocache_cache_%b 1" % code.encode() in node.get("/metrics", admin=True)[2]
    assert code in node.get_json("/api/v1/status")[1]["members"][0]["reasons"]
    text = f"is {code.removeprefix('disk_').replace('_', '-')}:"
    admin, data = ["--admin", str(node.admin)], str(node.log_file.parent / "data")
    for command in (["ctl", "status", "-o", "table"], ["doctor", "--data", data]):
        main([*command, *admin])
        assert text in " ".join(capsys.readouterr().out.split())


@pytest.mark.slow
@pytest.mark.parametrize("memory", ["16MiB", "128MiB"])
@pytest.mark.real_deadlines
def test_hits_and_misses_are_served_while_the_disk_is_frozen(
    disk: Path, origin: RecordingOrigin, memory: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with serve(disk, origin, memory) as node:
        invalidated = "/plain/500/invalidated"
        assert not any(is_hit(node, target) for target in (*STORED, EXPIRING, invalidated))
        with frozen(disk):
            end_s = time.monotonic() + FREEZE_S
            assert request(node.edge, "POST", invalidated, b"", {"Host": "site.test"})[0] == 200
            for number in itertools.count():
                assert all(is_hit(node, target) for target in STORED)
                new = [f"/{kind}/40000/{number}" for kind in ("plain", "chunked")]
                assert not any(is_hit(node, target) for target in (*new, *new, invalidated))
                is_hit(node, EXPIRING)
                if "disk_frozen" in list_warnings(node) and time.monotonic() > end_s:
                    break
                time.sleep(0.05)
            assert_reported(node, "disk_frozen", capsys)
        assert not is_hit(node, invalidated)
        wait_until(lambda: is_hit(node, invalidated), "responses are stored again")
        assert all(is_hit(node, target) for target in STORED)


@pytest.mark.slow
def test_invalidation_completes_whether_or_not_its_client_waits_for_the_disk(
    disk: Path, origin: RecordingOrigin
) -> None:
    target = "/plain/500/edited"
    post = f"POST {target} HTTP/1.1\r\nHost: site.test\r\nContent-Length: 0\r\n\r\n".encode()
    with serve(disk, origin) as node:
        for _ in range(20):
            assert (is_hit(node, target), is_hit(node, target)) == (False, True)
            assert request(node.edge, "POST", target, b"", {"Host": "site.test"})[0] == 200
        for _ in range(20):
            wait_until(lambda: is_hit(node, target), "the response is stored")
            with socket.create_connection((node.edge.host, node.edge.port)) as client:
                client.sendall(post)
                wait_until(lambda: not is_hit(node, target), "the response is invalidated")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_removals_during_a_freeze_take_effect_and_are_durable_after_it(disk: Path) -> None:
    path, body = str(disk / "arena"), noise("body", 100_000)
    with contextlib.closing(open_slab(path)) as slab:
        for key in (b"kept", b"deleted"):
            put(slab, key, body).release()
        fill = begin(slab, b"aborted", len(body))
        with frozen(disk):
            wait_until(lambda: count(slab, "disk_frozen"), "the freeze is detected")
            with pytest.raises(SlabFull):
                begin(slab, b"new", 1)
            with pytest.raises(BlockingIOError):
                fill.write(body, may_wait=False)
            fill.abort()
            assert slab.delete(b"deleted")
            assert (read(slab, b"kept"), read(slab, b"deleted")) == (body, None)
            with pytest.raises(OSError, match="cannot write deletions"):
                slab.flush()
        wait_until(lambda: not count(slab, "disk_frozen"), "the thaw is detected")
        slab.flush()
        assert (count(slab, "objects_filling"), count(slab, "objects_live")) == (0, 1)
    with contextlib.closing(open_slab(path)) as slab:
        assert (read(slab, b"kept"), read(slab, b"deleted")) == (body, None)


@pytest.mark.slow
def test_a_node_whose_disk_turns_read_only_keeps_serving(
    disk: Path, origin: RecordingOrigin, capsys: pytest.CaptureFixture[str]
) -> None:
    with serve(disk, origin) as node:
        assert not any(is_hit(node, target) for target in STORED)
        inject_error(disk)
        assert_reported(node, "disk_read_only", capsys)
        assert all(is_hit(node, target) for target in STORED)
        assert not any(is_hit(node, "/plain/3000000/new") for _ in range(2))
        node.signal(signal.SIGTERM)
        assert node.wait() == 0
    with serve(disk, origin) as node:
        assert not any(is_hit(node, target) for target in STORED * 2)


@pytest.mark.slow
def test_a_node_starts_as_a_proxy_on_a_read_only_disk_and_acknowledges_no_purge(
    disk: Path, origin: RecordingOrigin, capsys: pytest.CaptureFixture[str]
) -> None:
    def purge(node: ServedNode, target: str) -> int:
        admin = ["--admin", str(node.admin), "--token-file", str(disk / "token")]
        return main(["ctl", "purge", f"http://site.test{target}", "--timeout=60s", *admin])

    with serve(disk, origin) as node:
        assert not any(is_hit(node, target) for target in STORED)
        assert purge(node, STORED[0]) == 0
    remount(disk, "ro")
    with serve(disk, origin) as node:
        assert not any(is_hit(node, target) for target in STORED * 2)
        assert purge(node, STORED[1]) != 0
        assert_reported(node, "disk_read_only", capsys)
        assert node.get_json("/api/v1/status")[1]["failures"] is None
        node.signal(signal.SIGTERM)
        assert node.wait() == 0
    remount(disk, "rw")
    with serve(disk, origin) as node:
        wait_until(lambda: node.find("cache restored"), "the scan ends")
        assert [is_hit(node, target) for target in STORED] == [False, True, True]


@pytest.mark.slow
def test_a_node_serves_from_a_read_only_mount_and_reports_it(
    tmp_path: Path, origin: RecordingOrigin
) -> None:
    args = ("--origin", origin.url, "--cache-size", "128MiB")
    with served(tmp_path, *args) as node:
        assert not is_hit(node, STORED[0])
    launcher = (sys.executable, "-c", READ_ONLY_LAUNCHER)
    probe = [*launcher, sys.executable, "-V"]
    if subprocess.run(probe, cwd=tmp_path, capture_output=True, check=False).returncode:
        pytest.skip("this host does not permit mounts in a user namespace")
    with served(tmp_path, *args, launcher=launcher) as node:
        assert not any(is_hit(node, target) for target in STORED)
        wait_until(lambda: "disk_read_only" in list_warnings(node), "the warning")
