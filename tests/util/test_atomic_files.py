"""Atomic replacement of files: permissions, syncs, failures and concurrent writers."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from neuro.util.atomic_files import replace_file, replacing_file


@pytest.mark.parametrize(
    ("umask", "mode", "expected"), [(0, 0o600, 0o600), (0o077, 0o644, 0o644), (0o027, None, 0o640)]
)
def test_permissions_apply_before_the_first_byte(
    tmp_path: Path, umask: int, mode: int | None, expected: int
) -> None:
    before = os.umask(umask)
    try:
        with replacing_file(tmp_path / "key", mode=mode) as file:
            assert stat.S_IMODE(os.fstat(file.fileno()).st_mode) == expected
    finally:
        os.umask(before)


def test_leftover_temporary_file_is_removed_and_not_followed(tmp_path: Path) -> None:
    (tmp_path / ".key.new").symlink_to(tmp_path / "other")
    replace_file(tmp_path / "key", b"secret")
    assert [file.name for file in tmp_path.iterdir()] == ["key"]


def test_failure_leaves_only_the_old_file(tmp_path: Path) -> None:
    replace_file(tmp_path / "state", b"old")
    with pytest.raises(KeyError), replacing_file(tmp_path / "state"):
        raise KeyError
    assert [file.read_bytes() for file in tmp_path.iterdir()] == [b"old"]


def test_only_a_durable_file_is_synced_before_and_after_the_rename(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, syncs = tmp_path / "state", list[tuple[bool, bytes]]()

    def record(descriptor: int) -> None:
        syncs.append((stat.S_ISDIR(os.fstat(descriptor).st_mode), path.read_bytes()))

    monkeypatch.setattr(os, "fsync", record)
    replace_file(path, b"old", is_durable=False)
    replace_file(path, b"new")
    assert syncs == [(False, b"old"), (True, b"new")]


def test_last_writer_of_a_shared_file_wins(tmp_path: Path) -> None:
    path = tmp_path / "model"
    with replacing_file(path, is_shared=True) as file:
        file.write(b"last")
        replace_file(path, b"first", is_shared=True)
    assert path.read_bytes() == b"last"
