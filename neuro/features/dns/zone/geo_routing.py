"""Geo routing: maps a client address to a region.

The configured networks are checked first, then an optional GeoIP database
(zig/src/net/geo_database.zig). An address that is in neither has no region.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from ipaddress import IPv4Network, IPv6Network

    from neuro.native import GeoDatabase


class GeoRouter:
    """Map from client address to region, for one zone configuration and GeoIP database."""

    def __init__(
        self,
        networks: Sequence[tuple[IPv4Network | IPv6Network, str]],
        countries: Mapping[str, str],
        continents: Mapping[str, str],
        geoip: GeoDatabase | None,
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
