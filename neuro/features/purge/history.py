"""Publishes purges to the fetches in flight (zig/src/slab/purge/purge_history.zig)."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, Protocol

from neuro.abi import calls
from neuro.abi.records import Selectors
from neuro.engine.cache.purge_rule import SelectorKind

if TYPE_CHECKING:
    from neuro.engine.cache.purge_rule import Purge
    from neuro.native import Engine

RECENT_MAX: Final = 32
"""Purges that are kept for `ctl explain`. Each can have up to 1 MB."""


class PurgeListener(Protocol):
    """A feature that follows each purge, when it arrives and when it has taken effect."""

    def on_purge_begun(self, purge: Purge) -> None: ...
    def on_purge_ended(self, purge: Purge) -> None: ...


class PurgeHistory:
    """The recent purges of a node, and those that the slab does not enforce yet."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        # Each purge, with the engine's sequence number before it.
        self._pending: deque[tuple[int, Purge]] = deque()
        self.recent: deque[Purge] = deque(maxlen=RECENT_MAX)
        self.listeners: list[PurgeListener] = []

    def begin(self, purge: Purge) -> None:
        """Keep fetches in flight from storing or sharing what a purge matches.

        Until `end`, new fetches can still find the matching objects, but cannot refresh them.
        """
        selectors = purge.selectors
        keys = [key for selector in selectors for key in selector.urls()]
        prefixes = [prefix for selector in selectors for prefix in selector.prefixes()]
        tags = [selector.text for selector in selectors if selector.kind is SelectorKind.TAG]
        previous = calls.begin_purge(self._engine, Selectors(keys, prefixes, tags))
        self._pending.append((previous or 0, purge))  # None if the engine has stopped.
        self.recent.append(purge)
        for listener in self.listeners:
            listener.on_purge_begun(purge)

    def end(self, count: int) -> None:
        """Record that the `count` oldest pending purges have been enforced or abandoned."""
        for _ in range(count):
            _, purge = self._pending.popleft()
            for listener in self.listeners:
                listener.on_purge_ended(purge)
        oldest = self._pending[0][0] if self._pending else None
        calls.set_pending_purges(self._engine, oldest)

    def block_rules(self, digest: bytes) -> None:
        """Keep fetches under the rules with this digest from storing their responses."""
        calls.block_rules(self._engine, digest)
