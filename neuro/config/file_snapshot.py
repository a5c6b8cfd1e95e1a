"""Access to the configuration file and the files that it names, with a snapshot for recovery.

When a configuration has been applied, the content that was read for it is kept. A worker that
replaces a crashed one starts from that content, whatever has happened to the files since. Files
outside the snapshot are always read from disk. A running site also keeps the content of a file that
has become unusable; see `verify`.
"""

from __future__ import annotations

import contextlib
import errno
import marshal
import os
import stat
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping
    from pathlib import Path

SITES_GROUP: Final = "sites"
_Files = dict[str, tuple[bytes, int]]
"""Content and `st_mode` by path."""
_Reads = list[tuple[str, bytes, int]]
"""Path, content and `st_mode` of each read."""
_recorded_reads: Final[ContextVar[_Reads | None]] = ContextVar("recorded_reads", default=None)
_is_verifying: Final = ContextVar("is_verifying", default=False)


@dataclass(frozen=True, slots=True)
class BundledFiles:
    """A file or directory of a cluster configuration revision that is read from memory."""

    name: str
    """The path as it is written in the configuration."""
    files: Mapping[str, bytes] = field(repr=False, hash=False)
    """Content by path: either `name` itself, or the files below it."""

    def __str__(self) -> str:
        return self.name


class ConfigFiles:
    """The configuration files that one process has read."""

    def __init__(self) -> None:
        self._on_change: Callable[[], None] = lambda: None
        self._latest: _Files = {}
        self._kept: dict[str, _Files] = {}
        self._replayed: _Files = {}
        self._unusable: set[str] = set()
        self.is_replaying = False

    def watch(self, on_change: Callable[[], None]) -> None:
        """Call `on_change` whenever the kept files have changed."""
        self._on_change = on_change

    def read(self, file: Path, bytes_max: int = -1) -> bytes:
        """Return up to `bytes_max` bytes of a file, or raise `OSError`."""
        return self.read_with_mode(str(file), bytes_max, allows_pipe=not _is_verifying.get())[0]

    def read_with_mode(
        self, file: str, bytes_max: int, *, allows_pipe: bool = False
    ) -> tuple[bytes, int]:
        """Return up to `bytes_max` bytes of a file and its `st_mode`, or raise `OSError`.

        Args:
            allows_pipe: Whether to accept a pipe or device, which may block and is readable once.
        """
        if (entry := self._find_substitute(file)) is None:
            with open(file, "rb", opener=None if allows_pipe else _open_nonblocking) as stream:
                status = os.fstat(stream.fileno())
                if not (allows_pipe or stat.S_ISREG(status.st_mode)):
                    raise OSError(errno.EINVAL, "Not a regular file", file)
                # A read with a limit first allocates that much memory.
                is_small = stat.S_ISREG(status.st_mode) and 0 < status.st_size < bytes_max
                entry = stream.read(-1 if is_small else bytes_max), status.st_mode
        if not _is_verifying.get():
            self._latest[file] = entry
        if (reads := _recorded_reads.get()) is not None:
            reads.append((file, *entry))
        return entry

    def _find_substitute(self, file: str) -> tuple[bytes, int] | None:
        if file in self._unusable and not _is_verifying.get():
            return self._kept.get(SITES_GROUP, {}).get(file)
        return self._replayed.get(file)

    @contextlib.contextmanager
    def verify(self, file: Path) -> Iterator[None]:
        """Let the block validate a site's file, without recording what it reads.

        If the block raises, other reads get the kept content until a later validation succeeds.
        """
        token = _is_verifying.set(True)
        try:
            yield
        except Exception:
            self._unusable.add(str(file))
            raise
        else:
            self._unusable.discard(str(file))
        finally:
            _is_verifying.reset(token)

    @contextlib.contextmanager
    def record_reads(self) -> Iterator[_Reads]:
        """Yield a list that collects what the calling thread reads within the block."""
        reads: _Reads = []
        token = _recorded_reads.set(reads)
        try:
            yield reads
        finally:
            _recorded_reads.reset(token)

    def read_mode(self, file: Path) -> int:
        """Return a file's `st_mode`, or raise `OSError`."""
        entry = self._replayed.get(str(file))
        return file.stat().st_mode if entry is None else entry[1]

    def is_config_file(self, file: Path) -> bool:
        """Whether a candidate for the main file exists. A replay ignores one that is new."""
        if self.is_replaying:
            return str(file) in self._replayed
        try:
            return stat.S_ISREG(file.stat().st_mode)
        except OSError:
            return False

    def list_replayed(self, group: str, path: Path) -> list[str]:
        """Return a group's files at or below `path` during a replay, and otherwise none."""
        names = self._kept.get(group, ()) if self.is_replaying else ()
        prefix = f"{path}/"
        return [name for name in names if f"{name}/".startswith(prefix)]

    def keep(self, group: str, files: Iterable[Path | str]) -> None:
        """Replace one group of the snapshot with the content last read from `files`."""
        before = self._kept.get(group, {})
        self._kept[group] = {
            name: self._latest[name] for name in map(str, files) if name in self._latest
        }
        for name in before.keys() - self._kept[group].keys():
            self._latest.pop(name, None)
        for other in self._kept.values():  # A file can be in two groups.
            other.update({name: each for name, each in self._kept[group].items() if name in other})
        if self._kept[group] != before:
            self._on_change()

    def dump(self) -> bytes:
        """Serialize the snapshot, for a process that runs the same program."""
        return marshal.dumps(self._kept)

    def begin_replay(self, snapshot: bytes) -> None:
        """Read from the result of `dump` until `end_replay`."""
        self._kept = marshal.loads(snapshot)  # noqa: S302 (from a worker with the same privileges)
        self._replayed = {
            name: each for group in self._kept.values() for name, each in group.items()
        }
        self._latest |= self._replayed
        self.is_replaying = True

    def end_replay(self) -> None:
        """Read from disk again."""
        self._replayed, self.is_replaying = {}, False


def _open_nonblocking(file: str, flags: int) -> int:
    return os.open(file, flags | os.O_NONBLOCK)


config_files: Final = ConfigFiles()
