"""A dictionary with a limit on its number of entries."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeVar

KeyT = TypeVar("KeyT")
ValueT = TypeVar("ValueT")


class BoundedTable(OrderedDict[KeyT, ValueT]):
    """An ordered dictionary that drops its oldest entry when it would exceed `count_max`.

    Assigning to a key makes it the newest. Reading leaves the order unchanged, and costs no more
    than in a `dict`. For LRU eviction, call `move_to_end` after a read.

    Attributes:
        count_max: The limit. After it is lowered, the table stops growing but does not shrink.
    """

    def __init__(self, count_max: int) -> None:
        super().__init__()
        self.count_max = count_max

    def put(self, key: KeyT, value: ValueT) -> tuple[KeyT, ValueT] | None:
        """Store an entry as the newest, and return the entry that this has evicted, if any."""
        is_known = key in self
        super().__setitem__(key, value)
        if is_known:
            self.move_to_end(key)
        elif len(self) > self.count_max:
            return self.popitem(last=False)
        return None

    def __setitem__(self, key: KeyT, value: ValueT) -> None:
        self.put(key, value)
