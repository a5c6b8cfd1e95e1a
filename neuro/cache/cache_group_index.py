"""In-memory index from cache groups (RFC 9875) to cache keys, used for group invalidation.

The index holds primary keys, because deleting a primary key removes all its variants. It may list
keys that are no longer cached, which costs one unnecessary delete each. When it is full, the oldest
groups are dropped, as RFC 9875 section 2.2.1 allows; their responses stay cached until they expire.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

GROUPS_MAX: Final = 65_536
KEYS_PER_GROUP_MAX: Final = 65_536

CacheGroup = tuple[bytes, bytes]
"""A cache group's origin and name."""


class CacheGroupIndex:
    """Bounded map from cache group to primary cache keys, with O(1) insertion per group."""

    def __init__(
        self, *, groups_max: int = GROUPS_MAX, keys_per_group_max: int = KEYS_PER_GROUP_MAX
    ) -> None:
        self._groups_max = groups_max
        self._keys_per_group_max = keys_per_group_max
        self._keys: OrderedDict[CacheGroup, dict[bytes, None]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, key: bytes, groups: Iterable[CacheGroup]) -> None:
        """Record that the response with primary key `key` belongs to the given cache groups."""
        for group in groups:
            keys = self._keys.setdefault(group, {})
            self._keys.move_to_end(group)
            keys.pop(key, None)
            keys[key] = None
            if len(keys) > self._keys_per_group_max:
                del keys[next(iter(keys))]
            if len(self._keys) > self._groups_max:
                self._keys.popitem(last=False)

    def pop_keys(self, groups: Iterable[CacheGroup]) -> list[bytes]:
        """Remove the given cache groups from the index, and return the keys that they contained."""
        found: dict[bytes, None] = {}
        for group in groups:
            found.update(self._keys.pop(group, {}))
        return list(found)
