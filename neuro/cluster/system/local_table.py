"""The system table in local files. Each entry is one file that only the node's user can read."""

from __future__ import annotations

import errno
import re
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.owners import OWNERS, Owner, get_owner, list_owners
from neuro.cluster.system.table import SystemTable
from neuro.util import file_status
from neuro.util.atomic_files import replace_file
from neuro.util.invariants import check

if TYPE_CHECKING:
    from pathlib import Path

DIRECTORY_NAME: Final = "https/secrets"
"""Location of the entries that are copied to files, relative to the data directory."""
_TEMPORARY_PREFIX: Final = "."
"""Name prefix of temporary files. No entry's name starts with it."""
_NAME = re.compile(r"[a-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*", re.ASCII)
"""Names that are safe as paths. Names must never come from remote input."""


class LocalTable(SystemTable):
    """`SystemTable` of one node. It has no quotas, because the owners share only the disk."""

    def __init__(self, data_dir: Path, directory: str = DIRECTORY_NAME) -> None:
        """Load all existing entries into memory.

        Raises:
            OSError: The directory cannot be read.
        """
        super().__init__()
        self._root = data_dir / directory
        try:
            self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            if error.errno != errno.EROFS:  # A node can start on a read-only disk.
                raise
        self._values: dict[Owner, dict[str, bytes]] = {owner: {} for owner in OWNERS}
        for file in sorted(self._root.rglob("*")):
            if file_status.is_file(file) and not file.name.startswith(_TEMPORARY_PREFIX):
                name = str(file.relative_to(self._root))
                self._values[get_owner(name)][name] = file.read_bytes()

    def get(self, name: str) -> bytes:
        return self._values[get_owner(name)].get(name, b"")

    def items(self, prefix: str) -> dict[str, bytes]:
        return {
            name: value
            for owner in list_owners(prefix)
            for name, value in self._values[owner].items()
            if name.startswith(prefix)
        }

    async def put(self, name: str, value: bytes | None) -> None:
        file = self._root / name
        values = self._values[get_owner(name)]
        check(name in values or bool(_NAME.fullmatch(name)), f"`{name}` must be safe as a path")
        if value is None:
            file.unlink(missing_ok=True)
            values.pop(name, None)
        else:
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(file, value, mode=0o600, is_shared=True)
            values[name] = value
        self._notify([name])

    async def create(self, name: str, value: bytes) -> None:
        if not self.get(name):
            await self.put(name, value)

    async def replace(self, name: str, old: bytes, new: bytes) -> bool:
        """Store an entry if its value is still `old`, and return whether it was stored."""
        if self.get(name) != old:
            return False
        await self.put(name, new)
        return True

    async def discard(self, name: str, value: bytes) -> None:
        if self.get(name) == value:
            await self.put(name, None)

    async def try_lock(self, seconds: int) -> bool:  # noqa: ARG002  (there is no other node)
        return True

    async def unlock(self) -> None:
        """Do nothing, since a standalone node needs no ACME issuance lock."""

    async def wait_current(self) -> None:
        """Return immediately, since the files were loaded at construction."""
