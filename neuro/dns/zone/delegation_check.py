"""Check of the zone's delegation (NS and glue records) in the parent zone.

Addresses are compared rather than names, because operators may name their name servers freely. The
advice never points a public zone to a private address. The DNS queries are made by
`neuro.cli.local.dns_delegation`.
"""

from __future__ import annotations

import ipaddress
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

_IN_PARENT_ZONE: Final = "in the parent zone,"
_DANGER: Final = (
    "the owner of that address can serve DNS for the zone and obtain certificates for it"
)


class DelegationProblem(NamedTuple):
    """Problem with the delegation, and its fix. `is_danger` means the zone could be hijacked."""

    is_danger: bool
    text: str
    fix: str


def compare_glue(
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
