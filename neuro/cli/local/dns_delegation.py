"""Comparison of the DNS zone's actual delegation with the one that the cluster needs.

The host's resolver is used only to find the parent zone's servers, which are then queried directly.
A resolver would return the zone's own NS records, but it is the parent's records that stay cached
for days.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import struct
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.config.sections.dns import is_in_zone
from neuro.dns.zone import messages
from neuro.dns.zone.delegation_check import DelegationProblem, compare_glue
from neuro.dns.zone.messages import AAAA, NS, A, Record

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.telemetry.schemas.status import Dns

PORT: Final = 53
TIMEOUT_S: Final = 3.0
SERVERS_MAX: Final = 3
"""Maximum number of resolvers, and of parent zone servers, to try."""
_RESOLVERS_FILE: Final = Path("/etc/resolv.conf")


def list_records(dns: Dns) -> list[str]:
    """Return the records that the parent zone needs, given `dns` from a node's status."""
    lines = []
    for name, addresses in _find_wanted(dns).items():
        lines.append(f"{dns['zone']}. NS {name}.")
        lines += [f"{name}. {'AAAA' if ':' in each else 'A'} {each}" for each in addresses]
    return lines


def read_resolvers() -> list[str]:
    """Return the addresses of this host's resolvers.

    Raises:
        OSError: /etc/resolv.conf cannot be read.
    """
    lines = map(str.split, _RESOLVERS_FILE.read_text(errors="replace").splitlines())
    return [parts[1] for parts in lines if parts[1:] and parts[0] == "nameserver"]


def find_changes(dns: Dns, resolvers: Sequence[str], port: int = PORT) -> list[DelegationProblem]:
    """Return the changes that the parent zone needs; see `compare_glue`.

    Raises:
        OSError: No resolver or no server of the parent zone responds.
    """
    zone = dns["zone"]
    parents = _find_parent_servers(zone, resolvers, port)
    glue = _query(parents, port, zone, NS, recurses=False)
    found = {}
    for name in _list_servers(glue, zone):
        # Only names in the zone need glue; the others are looked up like any name.
        records = glue if is_in_zone(name, zone) else glue + _resolve(name, resolvers, port)
        found[name] = [*{r.value for r in records if r.name == name and r.kind in (A, AAAA)}]
    members = {address for node in dns["nodes"] for address in node["addresses"]}
    return compare_glue(zone, _find_wanted(dns), members, found)


def is_authoritative(server: tuple[str, int], zone: str) -> bool:
    """Whether the server is authoritative for the zone over UDP, which firewalls often block."""
    query = messages.pack_query(secrets.randbits(16), zone, messages.SOA, recurses=False)
    family = socket.AF_INET6 if ":" in server[0] else socket.AF_INET
    for _ in range(2):  # Retry once, because a datagram may be lost.
        with (
            contextlib.suppress(OSError, struct.error),
            socket.socket(family, socket.SOCK_DGRAM) as client,
        ):
            client.settimeout(TIMEOUT_S)
            client.connect(server)
            client.send(query)
            flags = messages.HEADER.unpack_from(client.recv(messages.PLAIN_BYTES_MAX))[1]
            return bool(flags & messages.AUTHORITATIVE)
    return False


def _find_wanted(dns: Dns) -> dict[str, list[str]]:
    return {node["name"]: node["addresses"] for node in dns["nodes"] if node["is_server"]}


def _find_parent_servers(zone: str, resolvers: Sequence[str], port: int) -> list[str]:
    while zone := zone.partition(".")[2]:
        if servers := _list_servers(_query(resolvers, port, zone, NS, recurses=True), zone):
            return servers
    raise OSError("no parent zone has name servers")


def _list_servers(records: Sequence[Record], zone: str) -> list[str]:
    return [each.value for each in records if (each.name, each.kind) == (zone, NS)]


def _resolve(name: str, resolvers: Sequence[str], port: int) -> list[Record]:
    """Resolve a name through DNS only, because /etc/hosts may map it to a loopback address."""
    try:
        responses = [_query(resolvers, port, name, kind, recurses=True) for kind in (A, AAAA)]
    except OSError as error:
        raise OSError(f"cannot resolve name server {name}: {error}") from error
    return [record for records in responses for record in records]


def _query(
    servers: Sequence[str], port: int, name: str, kind: int, *, recurses: bool
) -> list[Record]:
    """Query the servers in order until one responds. TCP is used so that no glue is truncated."""
    failure = "no DNS server is configured"
    query = messages.pack_query(secrets.randbits(16), name, kind, recurses=recurses)
    for server in servers[:SERVERS_MAX]:
        try:
            with socket.create_connection((server, port), TIMEOUT_S) as stream:
                stream.sendall(len(query).to_bytes(2) + query)
                with stream.makefile("rb") as reader:
                    response = reader.read(int.from_bytes(reader.read(2)))
            records = messages.read_records(response)
        except (OSError, ValueError) as error:
            failure = f"{server}: {error}"
        else:
            if response[3] & 15 not in (messages.SERVFAIL, messages.REFUSED):
                return records
            failure = f"{server} returned SERVFAIL or REFUSED"
    raise OSError(failure)
