"""The build cache never returns an outdated or incomplete entry, and stays bounded."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

import build_cache


@pytest.fixture(autouse=True)
def _empty_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))


def get(*inputs: bytes, content: str = "first") -> Path:
    return build_cache.get_entry("kind", inputs, lambda entry: (entry / "file").write_text(content))


def test_entry_is_built_once_for_equal_inputs() -> None:
    get(b"ab", b"c")
    assert (get(b"ab", b"c", content="second") / "file").read_text() == "first"
    assert (get(b"a", b"bc", content="second") / "file").read_text() == "second"


def test_failed_build_leaves_nothing_in_the_next_entry() -> None:
    def fail(entry: Path) -> None:
        (entry / "incomplete").touch()
        raise RuntimeError

    with pytest.raises(RuntimeError):
        build_cache.get_entry("kind", [b"a"], fail)
    assert [file.name for file in get(b"a").iterdir()] == ["file"]


def test_least_recently_used_entry_is_deleted() -> None:
    entries = [get(bytes([number])) for number in range(build_cache.ENTRY_COUNT_MAX)]
    for number, entry in enumerate(entries):
        os.utime(entry, (number, number))
    get(bytes([0]))
    get(b"new")
    assert [entry for entry in entries if not entry.exists()] == [entries[1]]


def test_large_zig_cache_is_emptied_only_while_no_build_uses_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(build_cache, "ZIG_BYTES_MAX", 3)
    output = build_cache.find_directory() / "zig/local/o/digest/test"
    with build_cache.using_zig_caches():
        output.parent.mkdir(parents=True)
        output.write_text("large")
        with build_cache.using_zig_caches():
            assert output.exists()
    with build_cache.using_zig_caches():
        assert not output.exists()
