"""Geo routing: maps a client address to a region.

The configured networks are checked first, then an optional MaxMind DB file, which is read with the
`maxminddb` package. An address that is in neither has no region.

Source: https://maxmind.github.io/MaxMind-DB/
"""

from __future__ import annotations

import io
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from ipaddress import IPv4Network, IPv6Network

CACHED_NETWORKS_MAX: Final = 65_536
"""Networks whose location is cached, because decoding a record is slow."""
_CACHED_PREFIX_BYTES: Final = {4: 3, 16: 6}
"""Length of a cached network's prefix (/24 or /48), by the length of its addresses."""


class GeoRouter:
    """Map from client address to region, for one zone configuration and GeoIP database."""

    def __init__(
        self,
        networks: Sequence[tuple[IPv4Network | IPv6Network, str]],
        countries: Mapping[str, str],
        continents: Mapping[str, str],
        geoip: GeoIpDatabase | None,
    ) -> None:
        self._countries, self._continents, self._geoip = countries, continents, geoip
        # Keyed by address length in bytes, then by prefix length, longest first.
        self._tables: dict[int, dict[int, dict[int, str]]] = {4: {}, 16: {}}
        for network, region in sorted(networks, key=lambda entry: -entry[0].prefixlen):
            table = self._tables[network.max_prefixlen // 8].setdefault(network.prefixlen, {})
            table[int(network.network_address) >> network.max_prefixlen - network.prefixlen] = (
                region
            )

    def find_region(self, address: bytes) -> tuple[str, int]:
        """Return the region of a packed IP address (empty if unknown), and a prefix length.

        The prefix length is the scope of EDNS Client Subnet (RFC 7871): a resolver reuses the
        response for all clients in that network, so they must have the same region. It is therefore
        never shorter than the longest configured prefix.
        """
        tables, value, width = self._tables[len(address)], int.from_bytes(address), 8 * len(address)
        scope = next(iter(tables), 0)
        for bits, table in tables.items():
            if region := table.get(value >> width - bits):
                return region, scope
        if self._geoip is None:
            return "", scope
        country, continent, bits = self._geoip.find(address)
        return self._countries.get(country) or self._continents.get(continent, ""), max(scope, bits)


class GeoIpDatabase:
    """GeoIP database in MaxMind DB format, such as GeoLite2 Country or DB-IP.

    Raises:
        ValueError: The data is not a MaxMind DB, or has no country data.
    """

    def __init__(self, data: bytes) -> None:
        import maxminddb  # noqa: PLC0415  (Most nodes have no GeoIP database.)

        self._errors = (maxminddb.InvalidDatabaseError, ValueError, TypeError, KeyError)
        # Not memory-mapped: an operator who overwrites the file in place would crash the node.
        try:
            self._reader = maxminddb.Reader(io.BytesIO(data), maxminddb.MODE_FD)
        except self._errors as error:
            raise ValueError(f"invalid MaxMind DB: {error}") from error
        self._cache: dict[bytes, tuple[str, str, int]] = {}
        # Reject databases of another kind, such as ASN databases.
        samples = (self._look_up(bytes((first, 1, 2, 3)))[0] for first in range(256))
        if {_get_codes(record) for record in samples if record is not None} == {("", "")}:
            raise ValueError("no country data")

    def find(self, address: bytes) -> tuple[str, str, int]:
        """Return the country code, continent code and matched prefix length of a packed address.

        A code is empty if it is unknown.
        """
        prefix = address[: _CACHED_PREFIX_BYTES[len(address)]]
        if (location := self._cache.get(prefix)) is None:
            record, bits = self._look_up(address)
            location = (*_get_codes(record), bits)
            if bits <= 8 * len(prefix):
                if len(self._cache) >= CACHED_NETWORKS_MAX:
                    self._cache.clear()
                self._cache[prefix] = location
        return location

    def _look_up(self, address: bytes) -> tuple[object, int]:
        if len(address) == 16 and self._reader.metadata().ip_version == 4:
            return None, 0
        try:
            return self._reader.get_with_prefix_len(ip_address(address))
        except self._errors:  # The file is corrupt at this address.
            return None, 8 * len(address)


def _get_codes(record: object) -> tuple[str, str]:
    """Return the country and continent codes of a database record; empty where it has none."""
    country = continent = ""
    match record:
        case {"country": {"iso_code": str(code)}}:
            country = code
    match record:
        case {"continent": {"code": str(code)}}:
            continent = code
    return country, continent
