"""Python's view of the engine's table of cache fills (zig/src/shared/active_fills.zig)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.engine.abi_constants import Control

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.native import Engine

_NOT_FOUND: Final = -1
_HANDLE_MASK: Final = 2**64 - 1


class ActiveFills:
    """The fills in progress in one engine, by slab handle. A fill may end at any time."""

    def __init__(self, engine: Engine) -> None:
        self._control = engine.control

    def __iter__(self) -> Iterator[int]:
        handle = 0
        while (found := self._control(Control.NEXT_FILL, number=handle)) != _NOT_FOUND:
            yield (handle := found & _HANDLE_MASK)

    def find(self, key: bytes) -> int | None:
        """Return the fill with this key if other requests may read it, or None."""
        found = self._control(Control.FIND_FILL, key)
        return None if found == _NOT_FOUND else found & _HANDLE_MASK

    def invalidate(self, primary_key: bytes) -> None:
        """Keep the fills of a URL from being stored and from getting new readers."""
        self._control(Control.INVALIDATE_FILLS, primary_key)

    def try_charge(self, old_bytes: int, new_bytes: int) -> bool:
        """Resize one of Python's fills. Returns False if it exceeds the space for fills."""
        return self._control(Control.CHARGE_FILL, old_bytes.to_bytes(8, "little"), new_bytes) != 0
