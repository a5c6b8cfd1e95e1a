"""What the parent zone says of ours, beside what the group would have it say.

Owns the questions, to this machine's resolver and then to a server of the parent: a resolver would
give the zone's own word, and it is the registrar's that lasts for days.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import struct
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.config.sections.dns import is_in_zone
from neuro.dns import messages
from neuro.dns.glue import Change, compare_glue
from neuro.dns.messages import AAAA, NS, A, Record

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

PORT: Final = 53
ANSWER_S: Final = 3.0
SERVERS_MAX: Final = 3
"""Of the resolvers, and of the parent's, that are tried."""
_RESOLVERS_FILE: Final = Path("/etc/resolv.conf")


def list_records(dns: Mapping[str, Any]) -> list[str]:
    """The lines that the parent zone should have, by the part `dns` of a node's status."""
    lines = []
    for name, addresses in _find_wanted(dns).items():
        lines.append(f"{dns['zone']}. NS {name}.")
        lines += [f"{name}. {'AAAA' if ':' in each else 'A'} {each}" for each in addresses]
    return lines


def read_resolvers() -> list[str]:
    """Those of this machine.

    Raises:
        OSError: their file cannot be read.
    """
    lines = map(str.split, _RESOLVERS_FILE.read_text(errors="replace").splitlines())
    return [words[1] for words in lines if words[1:] and words[0] == "nameserver"]


def find_changes(
    dns: Mapping[str, Any], resolvers: Sequence[str], port: int = PORT
) -> list[Change]:
    """See `compare_glue`.

    Raises:
        OSError: no server of the parent answers, or no resolver.
    """
    zone = dns["zone"]
    parents = _find_parent_servers(zone, resolvers, port)
    glue = _ask_first(parents, port, zone, NS, recurses=False)
    found = {}
    for name in _list_servers(glue, zone):
        # Only names in the zone need glue; the others are looked up like any name.
        records = glue if is_in_zone(name, zone) else glue + _resolve(name, resolvers, port)
        found[name] = [*{r.value for r in records if r.name == name and r.kind in (A, AAAA)}]
    members = {address for node in dns["nodes"] for address in node["addresses"]}
    return compare_glue(zone, _find_wanted(dns), members, found)


def is_answering(server: tuple[str, int], zone: str) -> bool:
    """Whether it answers for the zone by UDP, which is what firewalls are not opened for."""
    question = messages.pack_question(secrets.randbits(16), zone, messages.SOA, recurses=False)
    family = socket.AF_INET6 if ":" in server[0] else socket.AF_INET
    for _ in range(2):  # one may get lost
        with (
            contextlib.suppress(OSError, struct.error),
            socket.socket(family, socket.SOCK_DGRAM) as asker,
        ):
            asker.settimeout(ANSWER_S)
            asker.connect(server)
            asker.send(question)
            flags = messages.HEAD.unpack_from(asker.recv(messages.PLAIN_BYTES_MAX))[1]
            return bool(flags & messages.AUTHORITATIVE)
    return False


def _find_wanted(dns: Mapping[str, Any]) -> dict[str, list[str]]:
    return {node["name"]: node["addresses"] for node in dns["nodes"] if node["is_server"]}


def _find_parent_servers(zone: str, resolvers: Sequence[str], port: int) -> list[str]:
    while zone := zone.partition(".")[2]:
        if servers := _list_servers(_ask_first(resolvers, port, zone, NS, recurses=True), zone):
            return servers
    raise OSError("no zone above it has name servers")


def _list_servers(records: Sequence[Record], zone: str) -> list[str]:
    return [each.value for each in records if (each.name, each.kind) == (zone, NS)]


def _resolve(name: str, resolvers: Sequence[str], port: int) -> list[Record]:
    """As the world does: /etc/hosts may have this machine's name at loopback."""
    try:
        answers = [_ask_first(resolvers, port, name, kind, recurses=True) for kind in (A, AAAA)]
    except OSError as error:
        raise OSError(f"the address of its name server {name} is not found: {error}") from error
    return [record for records in answers for record in records]


def _ask_first(
    servers: Sequence[str], port: int, name: str, kind: int, *, recurses: bool
) -> list[Record]:
    """By TCP, where no glue is left out for want of room."""
    failure = "none is named"
    question = messages.pack_question(secrets.randbits(16), name, kind, recurses=recurses)
    for server in servers[:SERVERS_MAX]:
        try:
            with socket.create_connection((server, port), ANSWER_S) as stream:
                stream.sendall(len(question).to_bytes(2) + question)
                with stream.makefile("rb") as reader:
                    answer = reader.read(int.from_bytes(reader.read(2)))
            records = messages.read_records(answer)
        except (OSError, ValueError) as error:
            failure = f"{server}: {error}"
        else:
            if answer[3] & 15 not in (messages.SERVFAIL, messages.REFUSED):
                return records
            failure = f"{server} gives no answer"
    raise OSError(failure)
