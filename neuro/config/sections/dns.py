"""The options of the zone that nodes answer for, and of each node's name server.

Owns that part of the schema: `zone` is the same on all nodes, `dns` is a machine's own.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.config.kinds import ADDRESSES, DURATION, INTEGER, NAME, PATH, Kind
from neuro.config.option import option
from neuro.config.sites.kinds import NETWORK, Network
from neuro.errors import UnitError
from neuro.units import Address

if TYPE_CHECKING:
    from collections.abc import Callable

_ZONE_LENGTH_MAX: Final = 200  # leaves room for the labels below it


def _parse_zone(text: str) -> str:
    name = text.lower().removesuffix(".")
    is_name = re.fullmatch(r"([a-z0-9-]{1,63}\.)+[a-z][a-z0-9-]{0,62}", name, re.ASCII)
    if is_name is None or len(name) > _ZONE_LENGTH_MAX:
        raise UnitError(f"`{text}` is no zone: write a name like `cdn.example.org`", text=text)
    return name


def _parse_code(text: str) -> str:
    if re.fullmatch(r"[A-Za-z]{2}", text, re.ASCII) is None:
        raise UnitError(f"`{text}` is no code: write two letters, like `DE` or `EU`", text=text)
    return text.upper()


def _parse_hosts(text: str) -> tuple[str, ...]:
    wrong = UnitError(f"expected addresses like `203.0.113.7,2001:db8::7`: `{text}`", text=text)
    try:
        found = [ipaddress.ip_address(part.strip()) for part in text.split(",") if text]
    except ValueError:
        raise wrong from None
    if "%" in text or any(address.is_unspecified for address in found):
        raise wrong
    return tuple(map(str, found))


def _regions_by(metavar: str, parse_key: Callable[[str], Any]) -> Kind:
    def parse(text: str) -> tuple[tuple[Any, str], ...]:
        pairs = [item.strip().partition("=") for item in text.split(",") if text]
        if not all(equals for _, equals, _ in pairs):
            raise UnitError(f"expected `{metavar}=REGION,...`, found `{text}`", text=text)
        return tuple((parse_key(key), NAME.parse(region)) for key, _, region in pairs)

    def show(pairs: tuple[tuple[Any, str], ...]) -> str:
        return ",".join(f"{key}={region}" for key, region in pairs)

    form = f"{metavar}=REGION,..."
    return Kind("regions", f"`{form}`", form, parse, show, is_list=True)


ZONE: Final = Kind("zone", "a name like `cdn.example.org`", "NAME", _parse_zone, str)
HOSTS: Final = Kind(
    "addresses", "`ADDRESS,...`", "ADDRESS,...", _parse_hosts, ",".join, is_list=True
)
BY_CODE: Final = _regions_by("CODE", _parse_code)


@dataclass(frozen=True, slots=True, kw_only=True)
class ZoneConfig:
    """The zone whose name servers the nodes are: each of its names leads to near, live nodes."""

    name: str | None = option(
        ZONE,
        "The zone that is delegated to the nodes; none: no node listens for questions",
        flag="--zone",
    )
    ttl_ms: int = option(
        DURATION,
        "How long resolvers keep an answer. A node that is stopped leaves the zone, and serves for "
        "twice as long",
        reason="a dead machine is forgotten within a minute",
        default=30_000,
        minimum=1_000,
        maximum=60_000,
    )
    addresses: int = option(
        INTEGER,
        "Addresses in an answer: those of the near region, then others. Resolvers shuffle them, so "
        "with one machine a region only 1 sends everybody to the nearest",
        reason="browsers try the second one when the first is silent",
        default=2,
        minimum=1,
        maximum=8,
    )
    servers: int = option(
        INTEGER,
        "How many nodes are named as the zone's name servers, those with the lowest ids",
        reason="so many fit into an answer by UDP",
        default=4,
        minimum=1,
        maximum=13,
    )
    networks: tuple[tuple[Network, str], ...] = option(
        _regions_by("NETWORK", NETWORK.parse),
        "The `node.region` that is near a client's or a resolver's network, like "
        "`203.0.113.0/24=eu`; the longest prefix counts",
        reason="only you know your networks",
        default=(),
        default_text="none",
    )
    countries: tuple[tuple[str, str], ...] = option(
        BY_CODE,
        "The same for other addresses, by their country in `dns.geo_file`, like `TR=eu`",
        reason="regions are words of your own",
        default=(),
        default_text="none",
    )
    continents: tuple[tuple[str, str], ...] = option(
        BY_CODE,
        "The same for other countries, like `EU=eu,NA=us`. Whoever is left gets the region of the "
        "node that was asked",
        reason="most resolvers ask the quickest name server",
        default=(),
        default_text="none",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class DnsConfig:
    """This machine in the zone, where there is one."""

    addresses: tuple[str, ...] = option(
        HOSTS,
        "Addresses at which the world reaches this node, of IPv4 and IPv6",
        reason="most rented machines have one address",
        default=(),
        default_text="where other nodes reach it; of a node alone, that of `edge.bind`",
    )
    bind: tuple[Address, ...] = option(
        ADDRESSES,
        "Where it listens for questions, by UDP and TCP",
        reason="`0.0.0.0:53` is in the way of a resolver on the machine",
        default=(),
        default_text="port 53 of `dns.addresses`; behind a router, of the address that leads there",
    )
    geo_file: Path | None = option(
        PATH,
        "A MaxMind DB with countries and continents, such as `GeoLite2-Country.mmdb`; read again "
        "when it changes",
    )
    responses_per_s: int = option(
        INTEGER,
        "Answers by UDP to one /24 or /56 in a second; beyond, every second question is sent to "
        "TCP, and the others get nothing. 0: no limit",
        reason="a resolver asks once for each name, subnet and `zone.ttl`",
        default=200,
        minimum=0,
        maximum=1_000_000,
    )


def is_in_zone(name: str, zone: str | None) -> bool:
    """Whether the nodes answer for a name."""
    return zone is not None and f".{name}".endswith(f".{zone}")
