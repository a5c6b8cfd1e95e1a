"""An ext4 file system on a loop device, which a test can freeze or make read-only. Needs root."""

from __future__ import annotations

import contextlib
import os
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator


HUGE = ("9T", "-O", "bigalloc,sparse_super2,^has_journal", "-C", "4M", "-N", "1024")
"""Arguments of `mounted` for a 9 TiB file system, whose sparse image takes a few megabytes."""


def _run(*command: str | Path, check: bool = True) -> str:
    path = f"{os.environ['PATH']}:/usr/sbin:/sbin"
    environment = os.environ | {"PATH": path}
    return subprocess.run(
        command, check=check, capture_output=True, text=True, env=environment
    ).stdout


@contextlib.contextmanager
def mounted(folder: Path, size: str = "600M", *options: str) -> Iterator[Path]:
    """Mount a new file system at `folder/data`, the data directory of a node served in `folder`."""
    image, top = folder / "disk.img", folder / "data"
    top.mkdir()
    try:
        _run("mkfs.ext4", "-q", "-m", "0", *options, image, size)
        _run("mount", "-o", "loop,errors=remount-ro", image, top)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"a file system cannot be mounted here: {error}")
    try:
        yield top
    finally:
        _run("umount", "--lazy", top)


@contextlib.contextmanager
def frozen(top: Path) -> Iterator[None]:
    """Freeze the file system, as a volume snapshot does."""
    _run("fsfreeze", "--freeze", top)
    try:
        yield
    finally:
        _run("fsfreeze", "--unfreeze", top)


def inject_error(top: Path) -> None:
    """Report an error to ext4, which makes the file system read-only."""
    device = Path(_run("findmnt", "-no", "SOURCE", top).strip()).name
    try:
        Path(f"/sys/fs/ext4/{device}/trigger_fs_error").write_text("test")
    except OSError as error:
        pytest.skip(f"a file system error cannot be injected here: {error}")


def remount(top: Path, mode: str) -> None:
    """Remount as `ro` or `rw`. No file may be open for writing."""
    _run("mount", "-o", f"remount,{mode}", top)
