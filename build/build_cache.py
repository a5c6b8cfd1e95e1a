"""The build cache, which all checkouts of one user share.

It holds what takes minutes to build: the C libraries, the engine, the caches of Zig and mypy, and
the machine learning bundle. An entry is a directory that is named after a digest of its inputs, so
an outdated one is never used. The cache can be deleted whenever no build is running.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

ENTRY_COUNT_MAX = 4
"""Entries of one kind that are kept, enough for a few branches."""
ZIG_BYTES_MAX = 6 << 30
"""Zig never deletes from its caches, and each debug build of the tests adds about 300 MiB."""


def find_directory() -> Path:
    """Return `neurocache-build` in the user's cache directory, which may not exist yet."""
    home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return home.absolute() / "neurocache-build"


def get_entry(kind: str, inputs: Iterable[bytes], fill: Callable[[Path], object]) -> Path:
    """Return the directory that was built from `inputs`, and build it first if it is missing.

    A concurrent build of the same kind waits. A failed or killed build leaves no entry.

    Args:
        inputs: Everything that determines the result: sources, flags and the compiler's version.
        fill: Writes the result into the empty directory that it receives.
    """
    digest = hashlib.sha256()
    for part in inputs:
        digest.update(len(part).to_bytes(8, "big") + part)
    parent = find_directory() / kind
    entry = parent / digest.hexdigest()[:32]
    with contextlib.suppress(FileNotFoundError):
        os.utime(entry)
        return entry
    with _open_directory(parent) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        if not entry.exists():
            _empty(partial := parent / "partial")
            fill(partial)
            partial.rename(entry)
            os.utime(entry)
            by_last_use = sorted(parent.iterdir(), key=os.path.getmtime, reverse=True)
            for unused in by_last_use[ENTRY_COUNT_MAX:]:
                shutil.rmtree(unused.rename(partial))
    return entry


def read_tree(tree: Path) -> Iterator[bytes]:
    """Yield the name and the content of each file in a directory, as inputs for `get_entry`."""
    for file in sorted(filter(Path.is_file, tree.rglob("*"))):
        yield from (bytes(file.relative_to(tree)), file.read_bytes())


@contextlib.contextmanager
def using_zig_caches() -> Iterator[None]:
    """Protect Zig's caches during the block. Empty them first if they are too large and unused."""
    directory = find_directory() / "zig"
    with _open_directory(directory) as descriptor:
        with contextlib.suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if sum(file.stat().st_size for file in directory.glob("*/o/*/*")) > ZIG_BYTES_MAX:
                for cache in directory.iterdir():
                    # Zig's index must not outlive its files, even if this process is killed.
                    shutil.rmtree(cache / "h", ignore_errors=True)
                    shutil.rmtree(cache)
        fcntl.flock(descriptor, fcntl.LOCK_SH)
        yield


def _empty(directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()


@contextlib.contextmanager
def _open_directory(directory: Path) -> Iterator[int]:
    try:
        directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise SystemExit(
            f"cannot create the build cache: {error}\nSet XDG_CACHE_HOME to a writable directory"
        ) from None
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
