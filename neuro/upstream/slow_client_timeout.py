"""How long a connection to an origin waits for its client.

Owns the arithmetic. Time that the origin takes is not counted.
"""

from __future__ import annotations

DAWDLE_S = 2.0
DAWDLE_BYTES = 131_072
"""A client that is waited for longer than this for so many bytes keeps a connection to an origin
only while nobody else needs one. The engine asks for more each time that so many have left."""


class ClientWait:
    """How long a connection has waited for its client, since the last DAWDLE_BYTES passed."""

    __slots__ = ("_byte_count", "_since_s", "_waited_s")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Another client."""
        self._byte_count = 0
        self._since_s: float | None = None
        self._waited_s = 0.0

    def begin(self, now_s: float) -> None:
        """From now on it is the client's turn."""
        self._since_s = now_s

    def end(self, now_s: float, byte_count: int) -> None:
        """The client has given or taken so many bytes."""
        if self._since_s is not None:
            self._waited_s += now_s - self._since_s
            self._since_s = None
        self._byte_count += byte_count
        if self._byte_count >= DAWDLE_BYTES:
            self._byte_count, self._waited_s = 0, 0.0

    def dawdled_s(self, now_s: float) -> float:
        """How long a client that is too slow has been waited for; 0 for any other."""
        if self._since_s is None:
            return 0.0
        waited_s = self._waited_s + now_s - self._since_s
        return waited_s if waited_s > DAWDLE_S else 0.0
