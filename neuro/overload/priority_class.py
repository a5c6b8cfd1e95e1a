"""Priority classes of overload protection, and the priority assigned to one request."""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum


class PriorityClass(IntEnum):
    """Priority class of a request to an overloaded origin; lower values go first.

    Within a class, clients with the least recent usage go first, and then round-robin.
    """

    TRUSTED = 0  # A returning client that retried, or an exempt network.
    RETRIED_WITH_JS = 1  # Retried, and ran the waiting page's script.
    RETURNING = 2  # Seen before the overload, or a verified bot.
    RETRIED = 3  # Retried after a 503.
    HEAVY = 4  # Any of the above with high recent usage.
    NO_WAITING_PAGE = 5  # New, but exempt from the waiting page.
    NON_BROWSER = 6  # New, and unable to use the waiting page.
    NEW = 7
    BACKGROUND = 8  # No client is waiting.


@dataclass(frozen=True, slots=True)
class Priority:
    """Queue rank, timeout and classification of one request; the lower rank goes first."""

    priority_class: PriorityClass
    rank: int
    timeout_s: float
    reason: str
    is_page: bool = False
    is_prioritized: bool = False
    is_from_client: bool = True
    is_returning: bool = False
    is_first_retry: bool = False  # This request is the client's first retry.
    queue_cookie: bytes = b""  # The valid queue cookie that it presented, if any.
    is_expensive: bool = False  # Its client or URL recently held a slot for long.

    @property
    def is_new_client(self) -> bool:
        """Whether the client is unknown: not seen before the overload, not trusted and not
        retrying.
        """
        return self.priority_class > PriorityClass.HEAVY
