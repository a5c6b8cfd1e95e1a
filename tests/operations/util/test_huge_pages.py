"""Selection of the heap ranges that become huge pages, checked against the real kernel."""

from __future__ import annotations

import ctypes
import errno
import mmap
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from neuro.util import huge_pages
from neuro.util.huge_pages import HUGE_PAGE_BYTES


@pytest.fixture
def region() -> Iterator[int]:
    """Map 3 aligned ranges that are written, half written and only read. Yield their address."""
    with mmap.mmap(-1, 4 * HUGE_PAGE_BYTES, mmap.MAP_PRIVATE) as memory:
        if huge_pages.MODE_FILE.exists():
            memory.madvise(mmap.MADV_NOHUGEPAGE)  # In `always` mode, one write fills a range.
        address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        start = -address % HUGE_PAGE_BYTES
        memory.seek(start)
        memory.write(b"x" * (HUGE_PAGE_BYTES * 3 // 2))
        assert memory.find(b"x", start + 2 * HUGE_PAGE_BYTES) == -1
        yield address + start


def test_only_ranges_that_already_use_their_memory_are_selected(region: int) -> None:
    own = range(region, region + 3 * HUGE_PAGE_BYTES)
    assert [address for address in huge_pages.find_dense_ranges() if address in own] == [region]


@pytest.mark.parametrize(
    ("mode", "failure", "call_count"),
    [
        ("always [madvise] never", errno.EINVAL, 3),
        ("always [madvise] never", errno.ENOMEM, 2),
        ("always madvise [never]", errno.EINVAL, 0),
    ],
)
def test_collapsing_respects_the_host_setting_and_memory_pressure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str, failure: int, call_count: int
) -> None:
    # The first call checks the kernel version.
    madvise = mock.Mock(side_effect=[None, *[OSError(failure, "madvise failed")] * 3])
    (tmp_path / "enabled").write_text(mode)
    monkeypatch.setattr(huge_pages, "MODE_FILE", tmp_path / "enabled")
    monkeypatch.setattr(huge_pages, "find_dense_ranges", lambda: [0, 2 << 20, 4 << 20])
    monkeypatch.setattr(huge_pages, "call_libc", madvise)
    huge_pages.collapse_heap({0})
    assert madvise.call_count == call_count
