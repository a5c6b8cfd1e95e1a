"""Builds the zone's authoritative DNS responses, and rate limits them. No I/O.

Every name in the zone resolves to nodes, like a wildcard record, so a new site needs no DNS change.
`nsID` resolves to the node with that ID. Address records are packed once per change of the zone.
The query name is echoed byte for byte, which is all that 0x20 encoding needs.

Source: RFC 1035; RFC 2308 (negative answers); RFC 8482 (ANY); RFC 8906; RFC 9619 (one question).
"""

from __future__ import annotations

import ipaddress
import struct
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import cycle
from typing import TYPE_CHECKING, Final

from neuro.features.dns.zone import messages as m
from neuro.features.dns.zone.messages import HEADER, RECORD, TYPE_AND_CLASS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from neuro.features.dns.zone.node_health import Host

    FindRegion = Callable[[bytes], tuple[str, int]]
    """Maps a packed address to its region (empty if unknown) and scope prefix length."""

EDNS_BYTES_MAX: Final = 1_232
"""Largest UDP payload. Avoids fragmentation on any path (DNS flag day 2020)."""
AMPLIFICATION_MAX: Final = 2.4
"""Largest ratio of UDP response packet size to query packet size. Larger responses need TCP."""
HEADERS_BYTES: Final = 28
"""Size of the IPv4 and UDP headers, counted in both packets."""
SERVERS_TTL_S: Final = 3_600
SERVERS_ENOUGH: Final = 3
"""With fewer name servers, the cluster is still growing and NS records get a short TTL. Otherwise a
resolver would know of no other server for an hour, and fail with the first host.
"""
PARSE_CACHE_SIZE: Final = 4_096
"""Size of the LRU caches of parsed names and EDNS records. Both repeat, and parsing dominates."""
_ECHOED: Final = m.OPCODE | m.RECURSE
_TRANSFERS: Final = (m.AXFR, m.IXFR)
_CHALLENGE_LABEL: Final = b"\x0f_acme-challenge"
_AT_QUESTION: Final = (m.POINTER | HEADER.size).to_bytes(2)
_OPT: Final = struct.Struct("!BHHBBHH")
# Unused without transfers, but zone checkers expect them.
_SOA_TIMES: Final = (14_400, 3_600, 1_209_600)
_Records = tuple[int, bytes]
_Extras = tuple[int, int, str | None, bytes, bytes]
"""Response code, UDP size limit, client subnet's region, plain OPT record, and the OPT record for a
geo-routed response.
"""
_NONE: Final[_Records] = (0, b"")


@dataclass(frozen=True, slots=True)
class Zone:
    """Immutable snapshot of all the state that DNS responses depend on."""

    name: str
    ttl_s: int
    address_count: int
    serial: int
    servers: tuple[Host, ...]
    """All nodes; never empty. The first `server_count` are the zone's name servers."""
    server_count: int
    in_rotation: tuple[Host, ...]
    """The nodes in DNS rotation, to which clients are sent."""
    own: Host
    challenges: tuple[bytes, ...] = ()
    is_current: bool = True
    """False if this node has lost contact with the cluster, so its data may be outdated."""


class Responder:
    """Builder of authoritative DNS responses for one snapshot of the zone."""

    def __init__(self, zone: Zone, find_region: FindRegion) -> None:
        self.zone = zone
        self.find_region = find_region
        self._apex = m.pack_name(zone.name)
        self._servers = {m.pack_name(f"{h.label}.{zone.name}"): h for h in zone.servers}
        regions = {zone.own.region, *(host.region for host in zone.in_rotation)}
        self._near = {
            kind: {region: cycle(_pack_choices(zone, kind, region)) for region in regions}
            for kind in (m.A, m.AAAA)
        }
        # The caches do not refer to `self`, so their untrusted contents are freed with it.
        self._find_apex = lru_cache(PARSE_CACHE_SIZE)(partial(_find_apex, self._apex))
        self._read_extras = lru_cache(PARSE_CACHE_SIZE)(partial(_read_extras, find_region))

    def respond(
        self, query: bytes, source: bytes, *, is_stream: bool = False, is_limited: bool = False
    ) -> bytes | None:
        """Build the response to a DNS query. Return None if the query must be dropped.

        Args:
            source: Packed IP address of the sender.
            is_stream: Whether the query came over TCP, where size limits do not apply.
            is_limited: Whether the sender is rate limited. The response is then truncated, to force
                a retry over TCP.
        """
        if len(query) < HEADER.size:
            return None
        query_id, flags, question_count, answer_count, authorities, extras = HEADER.unpack_from(
            query
        )
        if flags & m.RESPONSE:
            return None  # Responding to a response could cause a loop between servers.
        flags = m.RESPONSE | flags & _ECHOED
        try:
            if question_count != 1 or answer_count or authorities:
                raise ValueError("expected a query with exactly one question")
            end = HEADER.size
            while length := query[end]:
                end += length + 1
            name = query[HEADER.size : end + 1].lower()
            apex_at = self._find_apex(name)
            kind, klass = TYPE_AND_CLASS.unpack_from(query, end + 1)
            end += 5
            status, udp_payload_bytes, region, opt, opt_near = self._read_extras(
                query[end:], extras
            )
        except ValueError, IndexError, struct.error:
            status = m.NOTIMP if flags & m.OPCODE else m.FORMERR
            return HEADER.pack(query_id, flags | status, 0, 0, 0, 0)
        count, body, is_empty = 0, b"", False
        if status:
            flags |= status & 15  # The upper bits are in `opt`.
        elif flags & m.OPCODE:
            flags |= m.NOTIMP
        elif not apex_at or klass != m.INTERNET or kind in _TRANSFERS:
            flags |= m.REFUSED
        elif kind == m.TXT and not self.zone.is_current:
            flags |= m.SERVFAIL  # An empty answer would be trusted; this tries another server.
        else:
            flags |= m.AUTHORITATIVE
            if (near := self._near.get(kind)) and name not in self._servers:
                region = self.find_region(source)[0] if region is None else region
                # Resolvers prefer the fastest name server, so its region is a good default.
                count, body = next((region and near.get(region)) or near[self.zone.own.region])
                opt = opt_near
            else:
                count, body = self._find_fixed(name, kind)
            if is_empty := not count:
                body = self._pack_soa((m.POINTER | apex_at).to_bytes(2), self.zone.ttl_s)
        size = end + len(body) + len(opt)
        is_long = size > udp_payload_bytes or size + HEADERS_BYTES > AMPLIFICATION_MAX * (
            len(query) + HEADERS_BYTES
        )
        if is_limited or (is_long and not is_stream):
            flags, count, body, is_empty = flags | m.TRUNCATED, 0, b"", False
        header = HEADER.pack(query_id, flags, 1, count, is_empty, opt != b"")
        return header + query[HEADER.size : end] + body + opt

    def _find_fixed(self, name: bytes, kind: int) -> _Records:
        zone = self.zone
        if kind in (m.A, m.AAAA):
            return _pack_all(kind, SERVERS_TTL_S, _list_addresses([self._servers[name]], kind))
        if kind == m.ANY:
            return _pack_all(m.HINFO, SERVERS_TTL_S, [b"\7RFC8482\0"])
        if kind == m.TXT and name.startswith(_CHALLENGE_LABEL):
            return _pack_all(kind, 0, [bytes((len(text),)) + text for text in zone.challenges])
        if kind == m.SOA and name == self._apex:
            return 1, self._pack_soa(_AT_QUESTION, SERVERS_TTL_S)
        if kind == m.NS and name == self._apex:
            labels = [host.label for host in zone.servers[: zone.server_count]]
            ttl_s = SERVERS_TTL_S if len(labels) >= SERVERS_ENOUGH else zone.ttl_s
            return _pack_all(kind, ttl_s, [_pack_below(x, _AT_QUESTION) for x in labels])
        return _NONE

    def _pack_soa(self, apex: bytes, ttl_s: int) -> bytes:
        zone = self.zone
        data = _pack_below(zone.servers[0].label, apex) + _pack_below("hostmaster", apex)
        data += struct.pack("!5I", zone.serial & 0xFFFF_FFFF, *_SOA_TIMES, zone.ttl_s)
        return apex + RECORD.pack(m.SOA, m.INTERNET, ttl_s, len(data)) + data


def _find_apex(apex: bytes, name: bytes) -> int:
    """Return the offset of the zone apex in a query for `name`, or 0 if it is outside the zone."""
    at = found = 0
    while length := name[at]:
        if length > m.LABEL_BYTES_MAX or len(name) > m.NAME_BYTES_MAX:
            raise ValueError("invalid query name")  # Includes compression pointers.
        if name[at:] == apex:
            found = HEADER.size + at
        at += length + 1
    return found


def _read_extras(find_region: FindRegion, extras: bytes, count: int) -> _Extras:
    if (edns := m.read_edns(extras, count)) is None:
        return 0, m.PLAIN_BYTES_MAX, None, b"", b""
    udp_payload_bytes, status, flags, subnet = edns
    opt = _OPT.pack(0, m.OPT, EDNS_BYTES_MAX, status >> 4, 0, flags, len(subnet) + 4 * bool(subnet))
    region, near = None, opt
    if subnet:  # Echo the option, with the scope prefix length filled in.
        near = opt = opt + TYPE_AND_CLASS.pack(m.CLIENT_SUBNET, len(subnet)) + subnet
        if bits := subnet[2]:
            region, scope = find_region(m.unpack_subnet_address(subnet))
            near = b"%b%c%b" % (opt[: _OPT.size + 7], min(scope, bits), subnet[4:])
    return status, min(udp_payload_bytes, EDNS_BYTES_MAX), region, opt, near


def _pack_choices(zone: Zone, kind: int, region: str) -> Iterator[_Records]:
    """Yield the round-robin address sets for a region, filled up with nodes of other regions."""
    near = _list_addresses([host for host in zone.in_rotation if host.region == region], kind)
    far = _list_addresses([host for host in zone.in_rotation if host.region != region], kind)
    if not zone.is_current and region == zone.own.region and zone.own in zone.in_rotation:
        own = _list_addresses([zone.own], kind)  # The health of other nodes is uncertain.
        near, far = own, [address for address in near + far if address not in own]
    for offset in range(max(len(near), 1) * max(len(far), 1)):
        chosen = _rotate(near, offset) + _rotate(far, offset // max(len(near), 1))
        yield _pack_all(kind, zone.ttl_s, chosen[: zone.address_count])


def _rotate(items: list[bytes], offset: int) -> list[bytes]:
    at = offset % max(len(items), 1)
    return items[at:] + items[:at]


def _list_addresses(hosts: Sequence[Host], kind: int) -> list[bytes]:
    addresses = (ipaddress.ip_address(text).packed for host in hosts for text in host.addresses)
    return [packed for packed in dict.fromkeys(addresses) if (len(packed) == 4) == (kind == m.A)]


def _pack_below(label: str, apex: bytes) -> bytes:
    return m.pack_name(label)[:-1] + apex


def _pack_all(kind: int, ttl_s: int, values: Sequence[bytes]) -> _Records:
    records = (_AT_QUESTION + RECORD.pack(kind, m.INTERNET, ttl_s, len(v)) + v for v in values)
    return len(values), b"".join(records)


# -- Response rate limiting per network. An attacker who spoofs a victim's address gets no
# amplification, and a real resolver retries over TCP, which cannot be spoofed.


def _get_network_prefix(source: bytes) -> bytes:
    """Return the /24 (IPv4) or /56 (IPv6) prefix of a packed address."""
    return source[:3] if len(source) == 4 else source[:7]


class RateLimiter:
    """DNS response rate limiter: counts queries per source network in one-second windows."""

    def __init__(self, responses_per_s: int) -> None:
        """Allow `responses_per_s` for each network; 0 means unlimited."""
        self._responses_per_s = responses_per_s
        self._second = 0
        self._counts: dict[bytes, int] = {}

    def count_excess(self, source: bytes, now_s: int) -> int:
        """Count a query, and return by how many its network exceeds the limit in this second.

        Returns 0 within the limit. `source` is a packed address, grouped by /24 or /56.
        """
        if now_s != self._second:
            self._second, self._counts = now_s, {}
        network = _get_network_prefix(source)
        count = self._counts[network] = self._counts.get(network, 0) + 1
        return max(0, count - self._responses_per_s) if self._responses_per_s else 0
