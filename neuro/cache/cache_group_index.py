"""Which stored keys are in which cache group, so that an invalidation finds them.

Owns a bounded table in memory; it holds primary keys, because to drop the primary key of a response
is to drop all its variants. Never the truth about what is stored: a key that has gone since costs
one delete that finds nothing. Where a bound is reached the oldest groups are forgotten, which RFC
9875 section 2.2.1 leaves to the cache; their responses live on until they are stale.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

GROUPS_MAX: Final = 65_536
KEYS_PER_GROUP_MAX: Final = 65_536

Group = tuple[bytes, bytes]
"""Origin and name."""


class GroupIndex:
    """Keys by group. Adding is O(1) for each group; taking a group is linear in its keys."""

    def __init__(
        self, *, groups_max: int = GROUPS_MAX, keys_per_group_max: int = KEYS_PER_GROUP_MAX
    ) -> None:
        self._groups_max = groups_max
        self._keys_per_group_max = keys_per_group_max
        self._keys: OrderedDict[Group, dict[bytes, None]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._keys)

    def add(self, key: bytes, groups: Iterable[Group]) -> None:
        """Notes that the response at a primary key is in these groups."""
        for group in groups:
            keys = self._keys.setdefault(group, {})
            self._keys.move_to_end(group)
            keys.pop(key, None)
            keys[key] = None
            if len(keys) > self._keys_per_group_max:
                del keys[next(iter(keys))]
            if len(self._keys) > self._groups_max:
                self._keys.popitem(last=False)

    def take(self, groups: Iterable[Group]) -> list[bytes]:
        """The keys in any of these groups, which are forgotten."""
        found: dict[bytes, None] = {}
        for group in groups:
            found.update(self._keys.pop(group, {}))
        return list(found)
