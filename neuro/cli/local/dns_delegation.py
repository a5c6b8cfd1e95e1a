"""Comparison of the DNS zone's actual delegation with the one that the cluster needs.

The host's resolver is used only to find the parent zone's servers, which are then queried directly.
A resolver would return the zone's own NS records, but it is the parent's records that stay cached
for days.

Addresses are compared rather than names, because operators may name their name servers freely. The
advice never points a public zone to a private address.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import dns.flags
import dns.message
import dns.query
import dns.rcode
from dns.exception import DNSException
from dns.rdatatype import AAAA, NS, SOA, A, RdataType

from neuro.config.sections.dns import is_in_zone

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    from dns.rrset import RRset

    from neuro.features.dns.status import Dns

PORT: Final = 53
TIMEOUT_S: Final = 3.0
SERVERS_MAX: Final = 3
"""Maximum number of resolvers, and of parent zone servers, to try."""
_RESOLVERS_FILE: Final = Path("/etc/resolv.conf")
_IN_PARENT_ZONE: Final = "in the parent zone,"
_DANGER: Final = (
    "the owner of that address can serve DNS for the zone and obtain certificates for it"
)


class DelegationProblem(NamedTuple):
    """Problem with the delegation, and its fix. `is_danger` means the zone could be hijacked."""

    is_danger: bool
    text: str
    fix: str


def read_resolvers() -> list[str]:
    """Return the addresses of this host's resolvers.

    Raises:
        OSError: /etc/resolv.conf cannot be read.
    """
    lines = map(str.split, _RESOLVERS_FILE.read_text(errors="replace").splitlines())
    return [parts[1] for parts in lines if parts[1:] and parts[0] == "nameserver"]


def find_changes(
    status: Dns, resolvers: Sequence[str], port: int = PORT
) -> list[DelegationProblem]:
    """Return the changes that the parent zone needs, given `dns` from a node's status.

    Raises:
        OSError: No resolver or no server of the parent zone responds.
    """
    zone = status["zone"]
    parents = _find_parent_servers(zone, resolvers, port)
    glue = _query(parents, port, zone, NS, recurses=False)
    found = {}
    for name in _list_values(glue, zone, NS):
        # Only names in the zone need glue; the others are looked up like any name.
        records = glue if is_in_zone(name, zone) else glue + _resolve(name, resolvers, port)
        found[name] = [*{*_list_values(records, name, A, AAAA)}]
    members = {address for node in status["nodes"] for address in node["addresses"]}
    wanted = {node["name"]: node["addresses"] for node in status["nodes"] if node["is_server"]}
    return _compare_glue(zone, wanted, members, found)


def is_authoritative(server: tuple[str, int], zone: str) -> bool:
    """Whether the server is authoritative for the zone over UDP, which firewalls often block."""
    query = dns.message.make_query(zone, SOA, flags=0)
    family = socket.AF_INET6 if ":" in server[0] else socket.AF_INET
    for _ in range(2):  # Retry once, because a datagram may be lost.
        with (
            contextlib.suppress(OSError, DNSException),
            socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client,
        ):
            client.connect(server)  # A connected socket reports a closed port at once.
            response = dns.query.udp(query, server[0], TIMEOUT_S, server[1], sock=client)
            return bool(response.flags & dns.flags.AA)
    return False


def _find_parent_servers(zone: str, resolvers: Sequence[str], port: int) -> list[str]:
    while zone := zone.partition(".")[2]:
        if servers := _list_values(_query(resolvers, port, zone, NS, recurses=True), zone, NS):
            return servers
    raise OSError("no parent zone has name servers")


def _list_values(records: Sequence[RRset], name: str, *kinds: RdataType) -> list[str]:
    """Return the addresses or names in the records of `name`, in lowercase without a final dot."""
    return [
        value.to_text().lower().removesuffix(".")
        for each in records
        if each.rdtype in kinds and each.name.to_text(omit_final_dot=True).lower() == name
        for value in each
    ]


def _resolve(name: str, resolvers: Sequence[str], port: int) -> list[RRset]:
    """Resolve a name through DNS only, because /etc/hosts may map it to a loopback address."""
    try:
        responses = [_query(resolvers, port, name, kind, recurses=True) for kind in (A, AAAA)]
    except OSError as error:
        raise OSError(f"cannot resolve name server {name}: {error}") from error
    return [record for records in responses for record in records]


def _query(
    servers: Sequence[str], port: int, name: str, kind: RdataType, *, recurses: bool
) -> list[RRset]:
    """Query the servers in order until one responds. TCP is used so that no glue is truncated."""
    failure = "no DNS server is configured"
    query = dns.message.make_query(name, kind, flags=dns.flags.RD if recurses else 0)
    for server in servers[:SERVERS_MAX]:
        try:
            # dnspython connects only to addresses, but a server may be given by name.
            with socket.create_connection((server, port), TIMEOUT_S) as stream:
                stream.setblocking(False)
                response = dns.query.tcp(query, server, TIMEOUT_S, sock=stream)
        except (OSError, EOFError, ValueError, DNSException) as error:
            failure = f"{server}: {error}"
        else:
            if response.rcode() not in (dns.rcode.SERVFAIL, dns.rcode.REFUSED):
                return [*response.answer, *response.authority, *response.additional]
            failure = f"{server} returned SERVFAIL or REFUSED"
    raise OSError(failure)


def _compare_glue(
    zone: str,
    wanted: Mapping[str, Sequence[str]],
    members: Collection[str],
    found: Mapping[str, Sequence[str]],
) -> list[DelegationProblem]:
    """Compare the parent zone's delegation with the expected one, and return the problems.

    Args:
        wanted: Addresses by name server, as the cluster expects them.
        members: Addresses of all nodes.
        found: Addresses by name server, as the parent zone has them.
    """
    outside = {name for name in found if not f".{name}".endswith(f".{zone}")}
    by_other_names = {address for name in outside for address in found[name]}
    is_public = _has_public(address for addresses in found.values() for address in addresses)
    has_private_node = not all(_has_public([address]) for address in members)
    problems = []
    for name in sorted({*wanted, *found}):
        ours, theirs = sorted(wanted.get(name, ())), sorted(found.get(name, ()))
        unknown_addresses = [address for address in theirs if address not in members]
        is_private = not _has_public(ours) if ours else name in outside and has_private_node
        fix = f"point {name} to {', '.join(ours)}" if ours else f"remove the name server {name}"
        if name not in found:
            if by_other_names.isdisjoint(ours):
                problems.append(_advise_adding(name, ours, is_public=is_public))
        elif is_private and _has_public(unknown_addresses):
            problems.append(_advise_public_address(name, unknown_addresses))
        elif unknown_addresses:
            text = (
                f"{name} points to {', '.join(unknown_addresses)}, outside the cluster: {_DANGER}"
            )
            problems.append(DelegationProblem(True, text, f"{_IN_PARENT_ZONE} {fix}"))
        elif not ours and not theirs:
            text = f"{name} has no address: anyone who can give it one can serve DNS for the zone"
            problems.append(DelegationProblem(True, text, f"{_IN_PARENT_ZONE} {fix}"))
        elif ours != theirs and name not in outside:
            text = (
                f"{name} has outdated glue records in the parent zone: "
                f"{', '.join(theirs) or 'none'}"
            )
            problems.append(DelegationProblem(False, text, f"{_IN_PARENT_ZONE} {fix}"))
    return problems


def _advise_adding(name: str, ours: Sequence[str], *, is_public: bool) -> DelegationProblem:
    """Report a name server missing from the parent zone. `is_public` refers to the zone."""
    fix = f"{_IN_PARENT_ZONE} add the name server {name} with the address {', '.join(ours)}"
    if not _has_public(ours):
        first = "first set that node's public address in `dns.addresses`"
        if is_public:
            return DelegationProblem(False, f"{name} has only the private address {ours[0]}", first)
        fix += f"; if the zone is public, {first}"
    return DelegationProblem(
        False, f"{name} is not listed as a name server in the parent zone", fix
    )


def _advise_public_address(name: str, unknown_addresses: Sequence[str]) -> DelegationProblem:
    """Report an unknown public address, most likely that of a node behind NAT."""
    public = ",".join(unknown_addresses)
    return DelegationProblem(
        True,
        f"{name} points to {public}, but the zone sends clients to a private address",
        f'if that address reaches a node, set `dns.addresses = "{public}"` on it; otherwise, '
        f"{_IN_PARENT_ZONE} remove the name server {name}: {_DANGER}",
    )


def _has_public(addresses: Iterable[str]) -> bool:
    return any(ipaddress.ip_address(address).is_global for address in addresses)
