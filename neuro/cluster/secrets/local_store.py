"""Small secrets by name: account keys, certificates with theirs, proofs for an ACME server.

Owns the protocol `Vault` and the one for a node alone: a file for each, readable by the node's user
only. Nodes of a group keep them together (`common_vault`).
"""

from __future__ import annotations

import os
import re
import time
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.control_plane.listeners import Signal
from neuro.invariants import check

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

VALUE_BYTES_MAX: Final = 65_536
"""A chain of certificates with its key is some 5,000."""
DIRECTORY_NAME: Final = "https/vault"
"""Below the data directory."""
_DRAFT: Final = "."
"""How the name of a file begins that is not whole yet; no secret's does."""
_NAME = re.compile(r"[a-z0-9][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*", re.ASCII)


class Vault(Protocol):
    """All calls belong to the event loop. Names are words with `/` between them."""

    def items(self, prefix: str) -> dict[str, bytes]:
        """What is known here under names that begin so."""
        ...

    async def put(self, name: str, value: bytes | None) -> None:
        """Keeps a value, durable on return; None forgets it.

        Raises:
            OSError, NeuroCacheError: it cannot be kept now.
        """
        ...

    async def take_turn(self, seconds: int) -> bool:
        """Whether this node alone may ask an ACME server for so long."""
        ...

    async def end_turn(self) -> None:
        """Others may ask, if it was this node's turn."""
        ...

    async def wait_current(self) -> None:
        """Returns when nothing is missing that was kept before this node started."""
        ...

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Calls when values have changed; the result ends it."""
        ...


def check_name(name: str) -> None:
    """A name becomes a path: nobody from outside chooses one."""
    check(_NAME.fullmatch(name) is not None, f"`{name}` must be a valid secret name")


class FileVault:
    """The vault of a node that is no member of a group."""

    def __init__(self, data_dir: Path, directory: str = DIRECTORY_NAME) -> None:
        """Reads what is there.

        Raises:
            OSError: it cannot be read.
        """
        self._root = data_dir / directory
        self._root.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._on_change: Signal[[]] = Signal()
        self._values = {
            str(file.relative_to(self._root)): file.read_bytes()
            for file in sorted(self._root.rglob("*"))
            if file.is_file() and not file.name.startswith(_DRAFT)
        }

    def items(self, prefix: str) -> dict[str, bytes]:
        """See `Vault`."""
        return {name: value for name, value in self._values.items() if name.startswith(prefix)}

    async def put(self, name: str, value: bytes | None) -> None:
        """See `Vault`."""
        check_name(name)
        file = self._root / name
        if value is None:
            file.unlink(missing_ok=True)
            self._values.pop(name, None)
        else:
            _write(file, value)
            self._values[name] = value
        self._on_change()

    async def take_turn(self, seconds: int) -> bool:  # noqa: ARG002  (nobody else asks)
        """See `Vault`."""
        return True

    async def end_turn(self) -> None:
        """See `Vault`."""

    async def wait_current(self) -> None:
        """See `Vault`."""

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """See `Vault`."""
        return self._on_change.watch(listener)


def _write(file: Path, value: bytes) -> None:
    """Whole or not at all, and never readable by others."""
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    new = file.with_name(f"{_DRAFT}{time.monotonic_ns()}")
    handle = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(handle, "wb") as stream:
        stream.write(value)
        stream.flush()
        os.fsync(stream.fileno())
    new.replace(file)
    directory = os.open(file.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
