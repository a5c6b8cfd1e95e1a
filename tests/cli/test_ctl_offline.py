"""`neurocache ctl` on the directory of a stopped member."""

from __future__ import annotations

import asyncio
import json
import os
import pwd
from pathlib import Path

import pytest

from neuro.cli import exit_codes
from neuro.cli.main import main
from neuro.kvstore.state_machine import Op, make_payload
from tests.support.in_memory_cluster import run_driver


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Create a member's data directory with two keys, and a saved snapshot next to it."""

    async def write() -> None:
        async with run_driver(tmp_path / "member") as (driver, _):
            await driver.propose(make_payload(Op.PUT, "a", b"1", 0))
            await driver.take_snapshot()
            (tmp_path / "backup").write_bytes(b"".join(driver.open_snapshot()))
            await driver.propose(make_payload(Op.PUT, "b", b"2", 0))

    asyncio.run(write())
    return tmp_path / "member"


async def read_keys(directory: Path) -> list[str]:
    async with run_driver(directory) as (driver, machine):
        await driver.read_barrier()
        page = machine.scan("")
    assert page is not None
    return [key for key, _ in page.items]


def test_a_complete_directory_is_verified_and_a_corrupt_one_rejected(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["ctl", "cluster", "verify", str(directory), "-o", "json"]) == exit_codes.OK
    found = json.loads(capsys.readouterr().out)
    assert (found["cluster_id"], found["node"]) == ("test", 1)
    assert found["snapshot_bytes"] > 0
    segment = min(path for path in directory.iterdir() if "wal" in path.name)
    data = bytearray(segment.read_bytes())
    data[16] ^= 1
    segment.write_bytes(data)
    assert main(["ctl", "cluster", "verify", str(directory)]) == exit_codes.FAILED
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.startswith("error: ")


def test_data_directory_is_not_mistaken_for_its_raft_directory(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    raft = directory.rename(directory.with_name("raft"))
    assert main(["ctl", "cluster", "verify", str(raft.parent)]) == exit_codes.USAGE
    assert f"pass `{raft}`" in capsys.readouterr().err


def test_rescue_requires_confirmation(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    args = ["ctl", "cluster", "force-new", str(directory), "--cluster-id", "new"]
    assert main(args) == exit_codes.USAGE
    assert main(["ctl", "cluster", "verify", str(directory), "-o", "json"]) == exit_codes.OK
    assert json.loads(capsys.readouterr().out)["cluster_id"] == "test"
    assert main([*args, "--yes", "-o", "json"]) == exit_codes.OK
    assert json.loads(capsys.readouterr().out) == {"cluster_id": "new", "node": 1}


def test_a_saved_snapshot_begins_a_new_cluster(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backup, fresh = directory.parent / "backup", directory.parent / "fresh"
    args = ["ctl", "cluster", "restore", str(backup), "--data", str(fresh)]
    for member in (["--no-cluster"], ["--peers", "1=127.0.0.1:7001,2=127.0.0.1:7002"]):
        assert main([*args, *member]) == exit_codes.USAGE
    assert not fresh.exists()
    assert main([*args, "--set", "cluster.name=test"]) == exit_codes.OK
    assert asyncio.run(read_keys(fresh / "raft")) == ["a"]
    assert main([*args, "--set", "cluster.name=test"]) == exit_codes.FAILED


@pytest.mark.root
@pytest.mark.parametrize("has_unit", [False, True])
def test_restore_as_root_gives_a_new_data_directory_to_the_node_user(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_unit: bool
) -> None:
    user, data = pwd.getpwnam("nobody"), tmp_path / "state" / "node-1"
    monkeypatch.setenv("STATE_DIRECTORY", str(data.parent))
    data.parent.mkdir()
    if has_unit:
        os.chown(data.parent, user.pw_uid, user.pw_gid)
    options = [] if has_unit else ["--set", f"node.user={user.pw_name}"]
    for name, code in (("missing", exit_codes.FAILED), ("backup", exit_codes.OK)):
        assert main(["ctl", "cluster", "restore", str(directory.parent / name), *options]) == code
        assert {path.stat().st_uid for path in (data, *data.rglob("*"))} == {user.pw_uid}


@pytest.mark.parametrize(
    "args",
    [
        ["cluster", "verify", "nowhere"],
        ["cluster", "force-new", "nowhere", "--cluster-id", "x", "--yes"],
        ["cluster", "restore", "nowhere", "--data", "empty"],
    ],
)
def test_missing_path_gives_an_error_message(
    args: list[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["ctl", *args]) == exit_codes.FAILED
    assert capsys.readouterr().err.startswith("error: ")
    assert not (tmp_path / "nowhere").exists()
