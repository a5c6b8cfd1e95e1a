"""Memory and disk size of the cache, both explicit and default."""

from __future__ import annotations

from pathlib import Path

import pytest

from neuro.config.cache_sizing import (
    choose_memory_bytes,
    choose_size_bytes,
    read_memory_limit_bytes,
)

MIB, GIB = 1 << 20, 1 << 30


@pytest.mark.parametrize(
    ("size", "memory", "machine", "expected"),
    [
        (GIB, None, 8 * GIB, GIB),
        (200 * GIB, None, 8 * GIB, 6 * GIB),
        (200 * GIB, GIB, 8 * GIB, GIB),
        (200 * GIB, 200 * GIB, 8 * GIB, 6 * GIB),
        (GIB, 4 * GIB, 8 * GIB, GIB),
        (3 * GIB, 3 * GIB, 400 * MIB, 96 * MIB),
        (GIB, None, 128 * MIB, 32 * MIB),
        (16 * MIB, None, 128 * MIB, 16 * MIB),
    ],
)
def test_configured_memory_is_used_if_it_fits(
    size: int, memory: int | None, machine: int, expected: int
) -> None:
    assert choose_memory_bytes(size, memory, machine) == expected


def test_memory_alone_is_the_size_too(tmp_path: Path) -> None:
    assert choose_size_bytes(tmp_path, 200 * GIB) == 200 * GIB


def test_a_new_cache_fits_the_machine_and_one_that_is_there_keeps_its_size(tmp_path: Path) -> None:
    assert 64 * MIB <= choose_size_bytes(tmp_path / "new", None) <= 2 * GIB
    with (tmp_path / "arena").open("wb") as file:
        file.truncate(300 * MIB)
    assert choose_size_bytes(tmp_path, None) == 300 * MIB


@pytest.mark.parametrize(
    ("own", "files"),
    [
        ("0::/a/b\n", {"a/b/memory.max": "max", "a/memory.max": "50000000", "memory.max": "max"}),
        ("0::/a\n", {"a/memory.max": "60000000", "a/memory.high": "50000000"}),
        ("4:cpu:/\n3:memory:/a\n", {"memory/a/memory.limit_in_bytes": "50000000"}),
        ("3:memory:/docker/outside\n", {"memory/memory.limit_in_bytes": "50000000"}),
    ],
)
def test_lowest_cgroup_limit_counts_as_host_memory(
    tmp_path: Path, own: str, files: dict[str, str]
) -> None:
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in {"proc/self/cgroup": own, **texts}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n" * (name != "proc/self/cgroup"))
    assert read_memory_limit_bytes(tmp_path) == 50_000_000
