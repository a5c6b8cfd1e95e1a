"""A newer or unknown format is rejected without a change, and a damaged file is kept."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from neuro.cluster.join.join_token import JoinToken, generate_secret
from neuro.cluster.pki.key_list import CA_HASH_BYTES
from neuro.config import data_files, load_config
from neuro.errors import StartError
from neuro.server.startup_resources import DataDirectory, open_store
from neuro.util.units import Address
from tests.engine.slab.arena_file import edit_superblock
from tests.support.node_process import request, served, wait_until

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.util.stored_format import StoredFormat

TOKEN = JoinToken(Address("127.0.0.1", 1), bytes(CA_HASH_BYTES), generate_secret(), 0).to_text()
COMMANDS = {
    "serve": "serve --data data",
    "up": "up --site a.example.org=127.0.0.1:9 --data data",
    "up again": "up --site a.example.org=127.0.0.1:9 --config member.toml",
    "adopt": "up --adopt --origin 127.0.0.1:9 --data data",
    "adopt again": "up --adopt --config member.toml",
    "join": f"join {TOKEN} --data data",
    "verify": "ctl cluster verify data/raft",
    "force-new": "ctl cluster force-new data/raft --cluster-id new --yes",
    "restore": "ctl cluster restore member.toml --data data",
}


def read_tree(directory: Path) -> dict[Path, tuple[int, bytes]]:
    return {
        path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else b"")
        for path in directory.rglob("*")
    }


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMANDS)
def test_a_used_directory_without_a_format_is_rejected(name: str, tmp_path: Path) -> None:
    (tmp_path / "data/raft").mkdir(parents=True)
    for file in ("lock", "name", "arena", "purges"):
        (tmp_path / "data" / file).write_text(file)
    (tmp_path / "member.toml").write_text('node.data_dir = "data"\ncluster.managed_ca = true\n')
    before = read_tree(tmp_path)
    done = subprocess.run(
        [sys.executable, "-m", "neuro.cli.main", *COMMANDS[name].split()],
        cwd=tmp_path,
        env=os.environ | {"XDG_CONFIG_HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 1, done.stderr
    assert "has an unknown format" in done.stderr
    assert read_tree(tmp_path) == before


NEWER_CONTENT = {
    "arena": b"NCRAEB1\0c\0\0\0".ljust(4_096, b"\0") * 2,
    "arena-identity": b"format 99\n",
    "raft-log": bytes(37) + b'{"base":[0,0,"{\\"voters\\":[1]}"],"format":99,"disk":"a"}',
    "raft-snapshot": b"NCSNAP\0c",
    "statistics": b"SQLite format 3\0" + bytes(47) + b"c",
    "model": b"neurocache-gpt2 99 00000000\n",
    "purges": b"NCPURGE9",
}
"""For each format that has a header instead of a tag."""


@pytest.mark.parametrize("stored", data_files.list_formats(), ids=lambda stored: stored.name)
def test_a_newer_file_is_rejected_by_name(stored: StoredFormat, tmp_path: Path) -> None:
    directory = DataDirectory(tmp_path)
    directory.open()
    directory.close()
    file = tmp_path / stored.pattern.replace("*", "1")
    file.parent.mkdir(parents=True, exist_ok=True)
    tag = f"neurocache-{stored.name}-{stored.version + 1}\n".encode()
    file.write_bytes(NEWER_CONTENT[stored.name] if stored.header else tag)
    before = read_tree(tmp_path)
    with pytest.raises(StartError, match=re.escape(f"`{file}` was written by a newer version")):
        directory.open()
    assert read_tree(tmp_path) == before


def upload(directory: Path) -> None:
    with served(directory, "--cache-size", "16MiB") as node:
        assert request(node.edge, "PUT", "/cache/a", b"kept")[0] == 201
        node.signal(signal.SIGTERM)
        assert node.wait() == 0


@pytest.mark.slow
def test_an_upload_survives_a_change_of_the_cache_schema(tmp_path: Path) -> None:
    upload(tmp_path)
    older = (data_files.ARENA.version - 1).to_bytes(4, "little")
    edit_superblock(str(tmp_path / "data/arena"), 8, older)
    with served(tmp_path, "--cache-size", "16MiB") as node:
        assert node.get("/cache/a")[::2] == (200, b"kept")
        assert node.find("cached responses discarded")


@pytest.mark.slow
def test_a_cache_file_with_another_layout_is_rejected_and_kept(tmp_path: Path) -> None:
    upload(tmp_path)
    edit_superblock(str(arena := tmp_path / "data/arena"), 12, bytes(4))
    before = arena.read_bytes()
    message = re.escape(f"`{arena}` was written by a version")
    with pytest.raises(AssertionError, match=message), served(tmp_path, "--cache-size", "16MiB"):
        pass
    assert arena.read_bytes() == before


def test_a_damaged_cache_file_is_kept_also_without_space_for_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (arena := tmp_path / "arena").write_bytes(content := b"\xc1" * (16 << 20))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    config = load_config({"--data": str(tmp_path), "--cache-size": "16MiB"}, {}).config
    with pytest.raises(StartError, match="is damaged, and its disk has no space"):
        open_store(config)
    assert arena.read_bytes() == content


@pytest.mark.slow
def test_unreadable_files_are_renamed_and_the_node_starts(tmp_path: Path) -> None:
    upload(tmp_path)
    names = (
        *("arena", "arena.identity", "name", "site-ids.json", "purges", "origin-health", "checks"),
        *("requests.sqlite", "policy.json", "eviction-weights", "training.json", "members.json"),
        "config/imported",
    )
    for name in names:
        (tmp_path / "data" / name).write_bytes(b"\xc1" * 512 + name.encode())
    with served(tmp_path, "--cache-size", "16MiB") as node:
        wait_until(lambda: len(node.find_all("unreadable file renamed")) >= len(names), "renames")
    for name in names:
        kept = tmp_path / "data" / f"{name}.unreadable-1"
        assert kept.read_bytes() == b"\xc1" * 512 + name.encode()
