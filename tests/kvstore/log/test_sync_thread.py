"""The native thread that writes the Raft log also syncs it, and reports the errors of both."""

from __future__ import annotations

import contextlib
import errno
import os
import select
from pathlib import Path

from neuro import native


def write_and_sync(file: Path, mode: str) -> int:
    """Return the errno of one write, or 0."""
    with file.open(mode) as stream, contextlib.closing(native.SyncThread()) as thread:
        thread.start(stream.fileno(), 2, b"entry")
        poller = select.poll()
        poller.register(thread, select.POLLIN)
        poller.poll()
        result = thread.finish()
    assert result is not None
    return result[0]


def test_write_reaches_the_file_or_reports_its_error(tmp_path: Path) -> None:
    assert write_and_sync(tmp_path / "log", "wb") == 0
    assert (tmp_path / "log").read_bytes() == b"\0\0entry"
    assert write_and_sync(tmp_path / "log", "rb") == errno.EBADF


def test_failed_sync_is_reported() -> None:
    """The null device accepts every write, and rejects `fdatasync`."""
    assert write_and_sync(Path(os.devnull), "wb") == errno.EINVAL
