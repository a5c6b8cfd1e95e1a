"""The `SecretStore` interface, and its file-based implementation for a single node.

Secrets include ACME account keys, certificates with their keys, and challenge responses. Each is
one file that only the node's user can read.
"""

from __future__ import annotations

import errno
import re
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.backends.callback_list import Signal
from neuro.util.atomic_files import replace_file
from neuro.util.invariants import check

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

VALUE_BYTES_MAX: Final = 65_536
"""Maximum size of a secret. A certificate chain with its key is about 5,000 bytes."""
DIRECTORY_NAME: Final = "https/secrets"
"""Location of the secrets, relative to the data directory."""
_TEMPORARY_PREFIX: Final = "."
"""Name prefix of temporary files. No secret's name starts with it."""
_NAME = re.compile(r"[a-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*", re.ASCII)


class SecretStore(Protocol):
    """Store of small secrets with `/`-separated names. Use from the event loop only."""

    def items(self, prefix: str) -> dict[str, bytes]:
        """Return the locally known secrets whose names start with `prefix`."""
        ...

    async def put(self, name: str, value: bytes | None) -> None:
        """Store a secret durably, or delete it if `value` is None.

        Raises:
            OSError, NeuroCacheError: The secret cannot be stored now.
        """
        ...

    async def create(self, name: str, value: bytes) -> None:
        """Like `put`, but keep an existing secret. Of concurrent calls, the first one wins."""
        ...

    async def try_lock(self, seconds: int) -> bool:
        """Try to lock ACME issuance to this node for `seconds`; return whether that worked."""
        ...

    async def unlock(self) -> None:
        """Release the ACME issuance lock if this node holds it."""
        ...

    async def wait_current(self) -> None:
        """Wait until all secrets stored before this node started are available."""
        ...

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever a secret changes; return an unsubscribe function."""
        ...


def check_name(name: str) -> None:
    """Assert that a secret name is safe as a path. Names must never come from remote input."""
    check(_NAME.fullmatch(name) is not None, f"`{name}` must be a valid secret name")


class LocalSecretStore:
    """`SecretStore` that keeps each secret in a local file, for a standalone node."""

    def __init__(self, data_dir: Path, directory: str = DIRECTORY_NAME) -> None:
        """Load all existing secrets into memory.

        Raises:
            OSError: The directory cannot be read.
        """
        self._root = data_dir / directory
        try:
            self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            if error.errno != errno.EROFS:  # A node can start on a read-only disk.
                raise
        self._on_change: Signal[[]] = Signal()
        self._values = {
            str(file.relative_to(self._root)): file.read_bytes()
            for file in sorted(self._root.rglob("*"))
            if file.is_file() and not file.name.startswith(_TEMPORARY_PREFIX)
        }

    def items(self, prefix: str) -> dict[str, bytes]:
        """Return the secrets whose names start with `prefix`."""
        return {name: value for name, value in self._values.items() if name.startswith(prefix)}

    async def create(self, name: str, value: bytes) -> None:
        """Write a secret's file, unless the secret exists."""
        if name not in self._values:
            await self.put(name, value)

    async def put(self, name: str, value: bytes | None) -> None:
        """Write a secret's file durably, or delete it if `value` is None."""
        check_name(name)
        file = self._root / name
        if value is None:
            file.unlink(missing_ok=True)
            self._values.pop(name, None)
        else:
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(file, value, mode=0o600, is_shared=True)
            self._values[name] = value
        self._on_change()

    async def try_lock(self, seconds: int) -> bool:  # noqa: ARG002  (there is no other node)
        """Return True, since a standalone node needs no ACME issuance lock."""
        return True

    async def unlock(self) -> None:
        """Do nothing, since a standalone node needs no ACME issuance lock."""

    async def wait_current(self) -> None:
        """Return immediately, since the files were loaded at construction."""

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` whenever a secret changes; return an unsubscribe function."""
        return self._on_change.watch(listener)
