"""Schemas of the GeoDNS sections: `[zone]` is the same on all nodes, `[dns]` is per node."""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.config.option_declaration import option
from neuro.config.sites.site_value_types import NETWORK, Network
from neuro.config.value_types import ADDRESSES, DURATION, INTEGER, NAME, ValueType
from neuro.errors import UnitError
from neuro.util.units import Address, unmap_ipv4

if TYPE_CHECKING:
    from collections.abc import Callable

_ZONE_LENGTH_MAX: Final = 200  # Leaves space for subdomain labels.


def _parse_zone(text: str) -> str:
    name = text.lower().removesuffix(".")
    is_name = re.fullmatch(r"([a-z0-9-]{1,63}\.)+[a-z][a-z0-9-]{0,62}", name, re.ASCII)
    if is_name is None or len(name) > _ZONE_LENGTH_MAX:
        raise UnitError(f"invalid zone `{text}`: expected a name like `cdn.example.org`", text=text)
    return name


def _parse_code(text: str) -> str:
    if re.fullmatch(r"[A-Za-z]{2}", text, re.ASCII) is None:
        raise UnitError(
            f"invalid country or continent code `{text}`: expected two letters, like `DE` or `EU`",
            text=text,
        )
    return text.upper()


def _parse_hosts(text: str) -> tuple[str, ...]:
    error = UnitError(
        f"expected IP addresses like `203.0.113.7,2001:db8::7`, found `{text}`", text=text
    )
    try:
        found = [ipaddress.ip_address(part.strip()) for part in text.split(",") if text]
    except ValueError:
        raise error from None
    if "%" in text or any(address.is_unspecified for address in found):
        raise error
    return tuple(unmap_ipv4(str(address)) for address in found)


def _regions_by(metavar: str, parse_key: Callable[[str], Any]) -> ValueType:
    def parse(text: str) -> tuple[tuple[Any, str], ...]:
        pairs = [item.strip().partition("=") for item in text.split(",") if text]
        if not all(equals for _, equals, _ in pairs):
            raise UnitError(f"expected `{metavar}=REGION,...`, found `{text}`", text=text)
        return tuple((parse_key(key), NAME.parse(region)) for key, _, region in pairs)

    def show(pairs: tuple[tuple[Any, str], ...]) -> str:
        return ",".join(f"{key}={region}" for key, region in pairs)

    form = f"{metavar}=REGION,..."
    return ValueType("regions", f"`{form}`", form, parse, show, is_list=True)


ZONE: Final = ValueType("zone", "a name like `cdn.example.org`", "NAME", _parse_zone, str)
HOSTS: Final = ValueType(
    "addresses", "`ADDRESS,...`", "ADDRESS,...", _parse_hosts, ",".join, is_list=True
)
BY_CODE: Final = _regions_by("CODE", _parse_code)


@dataclass(frozen=True, slots=True, kw_only=True)
class ZoneConfig:
    """GeoDNS: the nodes act as authoritative name servers that return nearby healthy nodes."""

    name: str | None = option(
        ZONE,
        "DNS zone that is delegated to the nodes. If unset, the nodes do not run a name server",
        flag="--zone",
        is_public=True,
    )
    ttl_ms: int = option(
        DURATION,
        "TTL of DNS records. A stopping node leaves DNS rotation and keeps serving for twice this "
        "time",
        reason="clients fail over from a dead node within a minute",
        default=30_000,
        minimum=1_000,
        maximum=60_000,
        is_public=True,
    )
    addresses: int = option(
        INTEGER,
        "Number of addresses in a DNS response, nearest region first. Resolvers shuffle them, so "
        "with one node per region only the value 1 sends every client to the nearest node",
        reason="browsers try the second address if the first does not respond",
        default=2,
        minimum=1,
        maximum=8,
        is_public=True,
    )
    networks: tuple[tuple[Network, str], ...] = option(
        _regions_by("NETWORK", NETWORK.parse),
        "Map from client or resolver networks to a `node.region`, for example "
        "`203.0.113.0/24=eu`. The longest prefix wins",
        reason="networks are specific to your deployment",
        default=(),
        default_text="none",
        is_public=True,
    )
    countries: tuple[tuple[str, str], ...] = option(
        BY_CODE,
        "Map from country codes to a `node.region`, for example `TR=eu`. It applies to addresses "
        "that `zone.networks` does not match, and requires `node.geo_file`",
        reason="region names are specific to your deployment",
        default=(),
        default_text="none",
        is_public=True,
    )
    continents: tuple[tuple[str, str], ...] = option(
        BY_CODE,
        "Map from continent codes to a `node.region`, for example `EU=eu,NA=us`. It applies to "
        "countries that `zone.countries` does not match. Remaining clients get the region of the "
        "node that received the query",
        reason="most resolvers query the fastest name server",
        default=(),
        default_text="none",
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class DnsConfig:
    """This node's name server, used if `zone.name` is set."""

    addresses: tuple[str, ...] = option(
        HOSTS,
        "Public IPv4 and IPv6 addresses of this node, as returned in DNS responses",
        reason="most hosted servers have one address",
        default=(),
        default_text="the address that other nodes use; for a single node, that of `edge.bind`",
        is_public=True,
    )
    bind: tuple[Address, ...] = option(
        ADDRESSES,
        "Listen addresses for DNS queries over UDP and TCP",
        reason="`0.0.0.0:53` would conflict with a local resolver",
        default=(),
        default_text="port 53 of `dns.addresses`; behind NAT, of the local address that routes to "
        "them",
        is_public=True,
    )
    responses_per_s: int = option(
        INTEGER,
        "Response rate limit (RRL): UDP responses per second to one /24 (IPv4) or /56 (IPv6) "
        "network. Above the limit, every second query is told to retry over TCP and the rest are "
        "dropped. 0 disables the limit",
        reason="a resolver sends one query per name, subnet and `zone.ttl`",
        default=200,
        minimum=0,
        maximum=1_000_000,
        is_public=True,
    )


def is_in_zone(name: str, zone: str | None) -> bool:
    """Whether the host `name` is `zone` or one of its subdomains. False if there is no zone."""
    return zone is not None and f".{name}".endswith(f".{zone}")
