"""Loading, saving and versions of small state files."""

from __future__ import annotations

import errno
import json
from typing import TYPE_CHECKING
from unittest.mock import patch

import msgpack
import pytest

from neuro.util.stored_format import UNREADABLE_COPIES_MAX, StoredFormat

if TYPE_CHECKING:
    from pathlib import Path

NOTES = StoredFormat("notes", "notes/*", 2, bytes_max=1_000)


def encode(text: str) -> bytes:
    return json.dumps({"format": NOTES.tag, "text": text}).encode()


def decode(content: bytes) -> str:
    return str(json.loads(content)["text"])


@pytest.mark.parametrize(
    ("content", "version"),
    [
        (b"neurocache-notes-12\nbody", 12),
        (msgpack.packb(("neurocache-notes-3", {})), 3),
        (b'{"format": "neurocache-notes-4"}', 4),
        (b'[["neurocache-notes-5"]]', 1),
        (b"neurocache-other-6\n", 1),
        (b"", 1),
    ],
)
def test_only_a_tag_at_the_start_states_the_version(content: bytes, version: int) -> None:
    assert NOTES.parse_version(content) == version


def test_a_saved_file_is_loaded_and_a_missing_one_is_not_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "notes/a"
    assert NOTES.load(path, decode) is None
    assert NOTES.save(path, encode("new"))
    assert NOTES.load(path, decode) == "new"
    assert not caplog.records


def test_a_lack_of_file_descriptors_is_not_damage(tmp_path: Path) -> None:
    (path := tmp_path / "a").write_bytes(encode("kept"))
    with patch.object(type(path), "open", side_effect=OSError(errno.EMFILE, "too many files")):
        assert NOTES.load(path, decode) is None
    assert NOTES.load(path, decode) == "kept"


def test_an_older_file_is_converted_without_being_changed(tmp_path: Path) -> None:
    (path := tmp_path / "a").write_bytes(b"old")
    assert NOTES.load(path, decode, {1: bytes.decode}) == "old"
    assert path.read_bytes() == b"old"


@pytest.mark.parametrize(
    "content", [encode("cut")[:-3], b'{"format": "neurocache-notes-2"}', b"", encode("x" * 1_000)]
)
def test_an_unreadable_file_survives_the_next_save(
    content: bytes, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "notes").mkdir()
    (path := tmp_path / "notes/a").write_bytes(content)
    assert NOTES.load(path, decode) is None
    assert NOTES.save(path, encode("new"))
    assert (tmp_path / "notes/a.unreadable-1").read_bytes() == content
    assert NOTES.list_files(tmp_path) == [path]
    assert caplog.messages == ["unreadable file renamed"]


def test_repeated_damage_keeps_the_first_copies_and_the_latest(tmp_path: Path) -> None:
    for number in range(20):
        (tmp_path / "a").write_text(str(number))
        NOTES.load(tmp_path / "a", decode)
    kept = sorted(int(path.read_text()) for path in tmp_path.iterdir())
    assert kept == [*range(UNREADABLE_COPIES_MAX - 1), 19]


def test_a_failed_save_is_logged(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    assert not NOTES.save(tmp_path / "missing/notes/a", encode("new"))
    assert caplog.messages == ["state file not saved"]


def test_a_file_that_must_not_be_outdated_is_deleted_if_it_cannot_be_saved(tmp_path: Path) -> None:
    assert NOTES.save_or_delete(path := tmp_path / "a", encode("old"))
    with patch("neuro.util.stored_format.replace_file", side_effect=OSError(errno.ENOSPC, "full")):
        assert not NOTES.save_or_delete(path, encode("new"))
    assert not path.exists()
