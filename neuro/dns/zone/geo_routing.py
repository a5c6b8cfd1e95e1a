"""Which region an address is near: by the operator's table, else by a MaxMind file of his.

Owns the order, the scope of an answer, and as much of the file's format as names a country and a
continent. Never guesses: an address that neither knows has no region.

Source: https://maxmind.github.io/MaxMind-DB/
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from ipaddress import IPv4Network, IPv6Network

PLACES_KEPT_MAX: Final = 65_536
"""A file of countries has a thousand records, one of cities far more."""
_METADATA_MARK: Final = b"\xab\xcd\xefMaxMind.com"
_GAP_BYTES: Final = 16
_POINTER, _MAP, _ARRAY, _BOOLEAN = 1, 7, 11, 14
_POINTER_BASES: Final = (0, 2_048, 526_336, 0)
_SIZE_BASES: Final = (29, 285, 65_821)


class Nearness:
    """Of one configuration and one file."""

    def __init__(
        self,
        networks: Sequence[tuple[IPv4Network | IPv6Network, str]],
        countries: Mapping[str, str],
        continents: Mapping[str, str],
        geography: Geography | None,
    ) -> None:
        self._countries, self._continents, self._geography = countries, continents, geography
        # By the bytes of an address, then by the length of a prefix, the longest first.
        self._tables: dict[int, dict[int, dict[int, str]]] = {4: {}, 16: {}}
        for network, region in sorted(networks, key=lambda entry: -entry[0].prefixlen):
            table = self._tables[network.max_prefixlen // 8].setdefault(network.prefixlen, {})
            table[int(network.network_address) >> network.max_prefixlen - network.prefixlen] = (
                region
            )

    def find_region(self, address: bytes) -> tuple[str, int]:
        """The region or none, and the bits within which all addresses have the same.

        These are never fewer than the table's longest prefix: a resolver gives the answer to
        everybody in the scope, also to those of whom the table says something else.
        """
        tables, value, width = self._tables[len(address)], int.from_bytes(address), 8 * len(address)
        scope = next(iter(tables), 0)
        for bits, table in tables.items():
            if region := table.get(value >> width - bits):
                return region, scope
        if self._geography is None:
            return "", scope
        country, continent, bits = self._geography.find(address)
        return self._countries.get(country) or self._continents.get(continent, ""), max(scope, bits)


class Geography:
    """A MaxMind DB, such as GeoLite2 Country or DB-IP's.

    Raises:
        ValueError: the bytes are none, or one without countries.
    """

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._base = facts = data.rindex(_METADATA_MARK) + len(_METADATA_MARK)
        try:
            self._node_count, record_bits, version = (
                int.from_bytes(self._read(facts, key))
                for key in (b"node_count", b"record_size", b"ip_version")
            )
            self._node_bytes = record_bits // 4
            self._base = self._node_count * self._node_bytes + _GAP_BYTES
            if record_bits not in (24, 28, 32) or self._base > facts:
                raise ValueError("invalid search tree")
        except (IndexError, RecursionError) as error:
            raise ValueError("missing metadata") from error
        self._roots = {4: self._walk(0, 0, 96)[0], 16: 0} if version == 6 else {4: 0}
        self._places: dict[int, tuple[str, str]] = {}
        for first in range(256):  # a file of providers, or of another layout, would say nothing
            self.find(bytes((first, 1, 2, 3)))
        if set(self._places.values()) == {("", "")}:
            raise ValueError("no country data")

    def find(self, address: bytes) -> tuple[str, str, int]:
        """The codes of country and continent, empty where unknown, and the bits that decided."""
        root = self._roots.get(len(address), self._node_count)
        record, bits = self._walk(root, int.from_bytes(address), 8 * len(address))
        if record <= self._node_count:
            return "", "", bits
        if (place := self._places.get(record)) is None:
            if len(self._places) >= PLACES_KEPT_MAX:
                self._places.clear()
            at = self._base + record - self._node_count - _GAP_BYTES
            try:
                country = self._read(at, b"country", b"iso_code").decode("latin-1")
                place = country, self._read(at, b"continent", b"code").decode("latin-1")
            except (IndexError, RecursionError):  # damaged there
                place = "", ""
            self._places[record] = place
        return *place, bits

    def _walk(self, node: int, value: int, width: int) -> tuple[int, int]:
        """Where the bits of a value lead, and how many it took."""
        data, size, count = self._data, self._node_bytes, self._node_count
        for depth in range(width):
            if node >= count:
                return node, depth
            both = int.from_bytes(data[node * size : node * size + size])
            if value >> width - 1 - depth & 1:
                node = both & (1 << 4 * size) - 1
            else:  # of 28 bits, the highest four stand last
                node = both >> 32 | both >> 4 & 0xF00_0000 if size == 7 else both >> 4 * size
        return node, width

    def _read(self, at: int, *keys: bytes) -> bytes:
        """The bytes of a text or number inside maps; empty where there is none."""
        kind, size, at = self._open(at)
        if kind == _POINTER:
            return self._read(self._base + size, *keys)
        if not keys:
            return self._data[at : at + size]
        for _ in range(size if kind == _MAP else 0):
            key, at = self._read(at), self._skip(at)
            if key == keys[0]:
                return self._read(at, *keys[1:])
            at = self._skip(at)
        return b""

    def _skip(self, at: int) -> int:
        kind, size, at = self._open(at)
        if kind in (_MAP, _ARRAY):
            for _ in range(2 * size if kind == _MAP else size):
                at = self._skip(at)
        return at if kind in (_POINTER, _MAP, _ARRAY, _BOOLEAN) else at + size

    def _open(self, at: int) -> tuple[int, int, int]:
        """A field's type, its size or where it points, and what follows its head."""
        data = self._data
        kind, size, at = data[at] >> 5, data[at] & 31, at + 1
        if kind == _POINTER:
            length = (size >> 3) + 1
            high = 0 if length == 4 else (size & 7) << 8 * length
            low = int.from_bytes(data[at : at + length])
            return kind, (high | low) + _POINTER_BASES[length - 1], at + length
        if not kind:
            kind, at = 7 + data[at], at + 1
        if (length := size - 28) > 0:
            size, at = _SIZE_BASES[length - 1] + int.from_bytes(data[at : at + length]), at + length
        return kind, size, at
