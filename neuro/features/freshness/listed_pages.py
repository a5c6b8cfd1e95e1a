"""A compact table of the pages in a sitemap."""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Mapping

from neuro.util.key_parts import split_key


class ListedPages(Mapping[bytes, int]):
    """An ordered map from cache keys to 32-bit numbers, with open addressing.

    An entry takes 17 bytes and its path, compared with about 130 and its whole key in a `dict`.
    """

    def __init__(self, count_max: int) -> None:
        self.key_bytes = 0
        """The total length of the keys."""
        self._base = b""  # The scheme and host of the first key.
        self._keys = bytearray()  # Each starts with 1 in place of the base, or else with 0.
        self._offsets = array("I", [0])
        self._values = array("I")
        self._slots = array("I", [0]) * (2 * count_max + 1)  # Entry numbers, which start at 1.

    def add(self, key: bytes, value: int) -> None:
        """Add an entry unless its key is present. The caller must stay within `count_max`."""
        if not self._slots[slot := self._find_slot(key)]:
            self._values.append(value)
            self._base = self._base or split_key(key).base
            rest = key.removeprefix(self._base)
            self._keys += bytes([rest != key]) + rest
            self.key_bytes += len(key)
            self._offsets.append(len(self._keys))
            self._slots[slot] = len(self._values)

    def __getitem__(self, key: bytes) -> int:
        if not (number := self._slots[self._find_slot(key)]):
            raise KeyError(key)
        return self._values[number - 1]

    def __iter__(self) -> Iterator[bytes]:
        return map(self._get_key, range(1, len(self) + 1))

    def __len__(self) -> int:
        return len(self._values)

    def _get_key(self, number: int) -> bytes:
        start = self._offsets[number - 1]
        return self._base * self._keys[start] + self._keys[start + 1 : self._offsets[number]]

    def _find_slot(self, key: bytes) -> int:
        slot = hash(key) % len(self._slots)
        while (number := self._slots[slot]) and self._get_key(number) != key:
            slot = (slot + 1) % len(self._slots)
        return slot
