"""Priority classes of overload protection, and the priority assigned to one request."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum


class Standing(IntEnum):
    """Priority class of a request to an overloaded origin; lower values go first.

    Within a class, clients with the least recent usage go first, and then round-robin.
    """

    KNOWN = 0  # A returning client that retried, or an exempt network.
    SCRIPT = 1  # Retried, and ran the waiting page's script.
    REGULAR = 2  # Seen before the overload, or a verified bot.
    BACK = 3  # Retried after a 503.
    HEAVY = 4  # Any of the above with high recent usage.
    SPARED = 5  # New, but exempt from the waiting page.
    PROGRAM = 6  # New, and unable to use the waiting page.
    NEW = 7
    AHEAD = 8  # No client is waiting.


@dataclass(frozen=True, slots=True)
class Rating:
    """Queue rank, timeout and classification of one request; the lower rank goes first."""

    standing: Standing
    rank: int
    patience_s: float
    why: str
    is_page: bool = False
    is_in_front: bool = False
    is_of_client: bool = True
    is_regular: bool = False
    has_come_back: bool = False  # This request is the client's first retry.
    ticket: bytes = b""  # The valid queue cookie that it presented, if any.
    is_dear: bool = False  # Its client or URL recently held a slot for long.

    @property
    def is_stranger(self) -> bool:
        """Whether the client has no history that distinguishes it from a new address."""
        return self.standing > Standing.HEAVY
