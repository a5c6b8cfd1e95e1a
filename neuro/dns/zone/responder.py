"""Authoritative answers of the zone: a datagram and who sent it in, a datagram or silence out.

Owns what each name has. Every name of the zone leads to nodes, as under a `*` record, so a new
site needs nothing here; `nsID` leads to that node. What depends on nodes is packed once for each
change of them. A query's name goes back byte for byte, which is all that 0x20 needs.

Source: RFC 1035; RFC 2308 (negative answers); RFC 8482 (ANY); RFC 8906; RFC 9619 (one question).
"""

from __future__ import annotations

import ipaddress
import struct
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import cycle
from typing import TYPE_CHECKING, Final

from neuro.dns.zone import messages as m
from neuro.dns.zone.messages import HEAD, RECORD, TYPE_AND_CLASS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from neuro.dns.zone.node_health import Host

    FindRegion = Callable[[bytes], tuple[str, int]]
    """Of a packed address: its region or none, and how many of its bits have decided that."""

EDNS_BYTES_MAX: Final = 1_232
"""Fits every path without fragments (DNS flag day 2020)."""
GAIN_MAX: Final = 2.4
"""No packet by UDP is more than so many times that of its question; what is, is sent by TCP."""
HEADERS_BYTES: Final = 28
"""Of IPv4 and UDP, in both packets."""
SERVERS_TTL_S: Final = 3_600
SERVERS_ENOUGH: Final = 3
"""Fewer are a group that grows: a resolver that kept their list would know of no other server
for an hour, and fail with the first machine."""
KEPT_COUNT: Final = 4_096
"""Names, and EDNS records, that are not read again: both repeat, and are most of the work."""
_ECHOED: Final = m.OPCODE | m.RECURSE
_TRANSFERS: Final = (m.AXFR, m.IXFR)
_PROOF_LABEL: Final = b"\x0f_acme-challenge"
_AT_QUESTION: Final = (m.POINTER | HEAD.size).to_bytes(2)
_OPT: Final = struct.Struct("!BHHBBHH")
_SOA_TIMES: Final = (14_400, 3_600, 1_209_600)  # nobody transfers the zone; checkers like these
_Records = tuple[int, bytes]
_Extras = tuple[int, int, str | None, bytes, bytes]
"""Status, room, the region of a client subnet, our OPT, and that of an answer by region."""
_NONE: Final[_Records] = (0, b"")


@dataclass(frozen=True, slots=True)
class Zone:
    """All that answers depend on."""

    name: str
    ttl_s: int
    address_count: int
    serial: int
    servers: tuple[Host, ...]
    """Never empty; the first `server_count` are the zone's name servers."""
    server_count: int
    named: tuple[Host, ...]
    """Where clients are sent."""
    own: Host
    proofs: tuple[bytes, ...] = ()
    is_current: bool = True
    """False: this node does not hear its group, and may lack what that has decided."""


class Answers:
    """Of one state of the zone."""

    def __init__(self, zone: Zone, find_region: FindRegion) -> None:
        self.zone = zone
        self.find_region = find_region
        self._apex = m.pack_name(zone.name)
        self._servers = {m.pack_name(f"{h.label}.{zone.name}"): h for h in zone.servers}
        regions = {zone.own.region, *(host.region for host in zone.named)}
        self._near = {
            kind: {region: cycle(_pack_choices(zone, kind, region)) for region in regions}
            for kind in (m.A, m.AAAA)
        }
        # Nothing here refers to `self`: what strangers have filled these with goes when it does.
        self._find_apex = lru_cache(KEPT_COUNT)(partial(_find_apex, self._apex))
        self._read_extras = lru_cache(KEPT_COUNT)(partial(_read_extras, find_region))

    def answer(
        self, query: bytes, source: bytes, *, is_stream: bool = False, is_limited: bool = False
    ) -> bytes | None:
        """The answer to a query from a packed address; `is_limited`: it is to ask by TCP."""
        if len(query) < HEAD.size:
            return None
        number, flags, questions, answers, authorities, extras = HEAD.unpack_from(query)
        if flags & m.RESPONSE:
            return None  # two servers must never talk to each other
        flags = m.RESPONSE | flags & _ECHOED
        try:
            if questions != 1 or answers or authorities:
                raise ValueError("expected a query with exactly one question")
            end = HEAD.size
            while length := query[end]:
                end += length + 1
            name = query[HEAD.size : end + 1].lower()
            apex_at = self._find_apex(name)
            kind, klass = TYPE_AND_CLASS.unpack_from(query, end + 1)
            end += 5
            status, room_bytes, region, opt, opt_near = self._read_extras(query[end:], extras)
        except (ValueError, IndexError, struct.error):
            status = m.NOTIMP if flags & m.OPCODE else m.FORMERR
            return HEAD.pack(number, flags | status, 0, 0, 0, 0)
        count, body, is_empty = 0, b"", False
        if status:
            flags |= status & 15  # `opt` has the other bits
        elif flags & m.OPCODE:
            flags |= m.NOTIMP
        elif not apex_at or klass != m.INTERNET or kind in _TRANSFERS:
            flags |= m.REFUSED
        elif kind == m.TXT and not self.zone.is_current:
            flags |= m.SERVFAIL  # "there is no proof" would be believed; now another one is asked
        else:
            flags |= m.AUTHORITATIVE
            if (near := self._near.get(kind)) and name not in self._servers:
                region = self.find_region(source)[0] if region is None else region
                # Resolvers ask the quickest name server most, so its own region is a fair guess.
                count, body = next((region and near.get(region)) or near[self.zone.own.region])
                opt = opt_near
            else:
                count, body = self._find_fixed(name, kind)
            if is_empty := not count:
                body = self._pack_soa((m.POINTER | apex_at).to_bytes(2), self.zone.ttl_s)
        size = end + len(body) + len(opt)
        is_long = size > room_bytes or size + HEADERS_BYTES > GAIN_MAX * (
            len(query) + HEADERS_BYTES
        )
        if is_limited or (is_long and not is_stream):
            flags, count, body, is_empty = flags | m.TRUNCATED, 0, b"", False
        head = HEAD.pack(number, flags, 1, count, is_empty, opt != b"")
        return head + query[HEAD.size : end] + body + opt

    def _find_fixed(self, name: bytes, kind: int) -> _Records:
        zone = self.zone
        if kind in (m.A, m.AAAA):
            return _pack_all(kind, SERVERS_TTL_S, _list_addresses([self._servers[name]], kind))
        if kind == m.ANY:
            return _pack_all(m.HINFO, SERVERS_TTL_S, [b"\7RFC8482\0"])
        if kind == m.TXT and name.startswith(_PROOF_LABEL):
            return _pack_all(kind, 0, [bytes((len(text),)) + text for text in zone.proofs])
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
    """Where the zone's name begins in a query for this one; 0: it is not ours."""
    at = found = 0
    while length := name[at]:
        if length > m.LABEL_BYTES_MAX or len(name) > m.NAME_BYTES_MAX:
            raise ValueError("invalid query name")  # and a pointer has nothing to point to here
        if name[at:] == apex:
            found = HEAD.size + at
        at += length + 1
    return found


def _read_extras(find_region: FindRegion, extras: bytes, count: int) -> _Extras:
    if (edns := m.read_edns(extras, count)) is None:
        return 0, m.PLAIN_BYTES_MAX, None, b"", b""
    room_bytes, status, flags, subnet = edns
    opt = _OPT.pack(0, m.OPT, EDNS_BYTES_MAX, status >> 4, 0, flags, len(subnet) + 4 * bool(subnet))
    region, near = None, opt
    if subnet:  # as it came, with how much of it has mattered
        near = opt = opt + TYPE_AND_CLASS.pack(m.CLIENT_SUBNET, len(subnet)) + subnet
        if bits := subnet[2]:
            region, scope = find_region(m.fill_subnet(subnet))
            near = b"%b%c%b" % (opt[: _OPT.size + 7], min(scope, bits), subnet[4:])
    return status, min(room_bytes, EDNS_BYTES_MAX), region, opt, near


def _pack_choices(zone: Zone, kind: int, region: str) -> Iterator[_Records]:
    """Those of the region take turns, and the others at filling up."""
    near = _list_addresses([host for host in zone.named if host.region == region], kind)
    far = _list_addresses([host for host in zone.named if host.region != region], kind)
    if not zone.is_current and region == zone.own.region and zone.own in zone.named:
        own = _list_addresses([zone.own], kind)  # of the others it only believes it
        near, far = own, [address for address in near + far if address not in own]
    for turn in range(max(len(near), 1) * max(len(far), 1)):
        chosen = _rotate(near, turn) + _rotate(far, turn // max(len(near), 1))
        yield _pack_all(kind, zone.ttl_s, chosen[: zone.address_count])


def _rotate(items: list[bytes], turn: int) -> list[bytes]:
    at = turn % max(len(items), 1)
    return items[at:] + items[:at]


def _list_addresses(hosts: Sequence[Host], kind: int) -> list[bytes]:
    addresses = (ipaddress.ip_address(text).packed for host in hosts for text in host.addresses)
    return [packed for packed in dict.fromkeys(addresses) if (len(packed) == 4) == (kind == m.A)]


def _pack_below(label: str, apex: bytes) -> bytes:
    return m.pack_name(label)[:-1] + apex


def _pack_all(kind: int, ttl_s: int, values: Sequence[bytes]) -> _Records:
    records = (_AT_QUESTION + RECORD.pack(kind, m.INTERNET, ttl_s, len(v)) + v for v in values)
    return len(values), b"".join(records)


# -- How much one network is answered. Whoever forges a victim's address brings less to it than he
# could send by himself; a real resolver comes back by TCP, where nobody is forged.


def find_network(source: bytes) -> bytes:
    """The /24 or /56 of a packed address."""
    return source[:3] if len(source) == 4 else source[:7]


class RateLimit:
    """Keeps a count for each network that has asked in this second."""

    def __init__(self, answers_per_s: int) -> None:
        """0: no limit."""
        self._answers_per_s = answers_per_s
        self._second = 0
        self._counts: dict[bytes, int] = {}

    def count_excess(self, source: bytes, now_s: int) -> int:
        """Counts a query; the how manieth too many it is of its /24 or /56, or 0."""
        if now_s != self._second:
            self._second, self._counts = now_s, {}
        network = find_network(source)
        count = self._counts[network] = self._counts.get(network, 0) + 1
        return max(0, count - self._answers_per_s) if self._answers_per_s else 0
