"""Priority classes of overload protection, and the priority assigned to one request."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum


class Standing(IntEnum):
    """The order. Among equals goes first who had least, then clients take turns."""

    KNOWN = 0  # a regular who came back; or the operator names its network
    SCRIPT = 1  # came back, and its browser had run the page's script
    REGULAR = 2  # was here before the wave; or is a search engine
    BACK = 3  # came back
    HEAVY = 4  # one of these who has had much
    SPARED = 5  # is new, and says something for which it gets no page
    PROGRAM = 6  # is new, and cannot come back by a page, as the next can
    NEW = 7
    AHEAD = 8  # nobody waits for it


@dataclass(frozen=True, slots=True)
class Rating:
    """Of one request; the lower rank goes first."""

    standing: Standing
    rank: int
    patience_s: float
    why: str
    is_page: bool = False
    is_in_front: bool = False
    is_of_client: bool = True
    is_regular: bool = False
    has_come_back: bool = False  # just now
    ticket: bytes = b""  # a good one that it has shown
    is_dear: bool = False  # its client or its URL has held a place for long; the line says so

    @property
    def is_stranger(self) -> bool:
        """Whether it has shown nothing that a new address would not."""
        return self.standing > Standing.HEAVY
