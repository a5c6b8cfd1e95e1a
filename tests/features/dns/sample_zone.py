"""A sample zone with nodes in three regions, and malformed queries for it."""

from __future__ import annotations

import ipaddress
import random
from dataclasses import replace
from typing import Any

from neuro.features.dns.zone import messages as m
from neuro.features.dns.zone.geo_routing import GeoRouter
from neuro.features.dns.zone.node_health import Host
from neuro.features.dns.zone.responder import Responder, Zone
from tests.features.dns.dns_client import ZONE, pack_query

EU, EU_TOO = Host(1, "eu", ("192.0.2.1", "2001:db8::1")), Host(2, "eu", ("192.0.2.2",))
US, ASIA = Host(3, "us", ("192.0.2.3",)), Host(4, "asia", ("192.0.2.4",))
HOSTS = (EU, EU_TOO, US, ASIA)
TABLE = [(ipaddress.ip_network(n), r) for n, r in (("10.0.0.0/8", "eu"), ("10.1.0.0/16", "asia"))]


def make_answers(**changes: Any) -> Responder:
    zone = Zone(ZONE, 30, 2, 9, HOSTS, 4, HOSTS, US, challenges=(b"p" * 43,))
    return Responder(replace(zone, **changes), GeoRouter(TABLE, {}, {}, None).find_region)


def break_queries(count: int) -> list[bytes]:
    """Return valid queries that are truncated, extended or mutated."""
    chance = random.Random(1)
    good = [pack_query(ZONE, kind) for kind in (m.NS, m.SOA, m.TXT)]
    good += [pack_query(subnet=subnet) for subnet in ("10.1.2.0/23", "2001:db8::/56")]
    broken = []
    for _ in range(count):
        query = bytearray(chance.choice(good) + chance.randbytes(chance.choice((0, 0, 9))))
        for _ in range(chance.randrange(4)):
            query[chance.randrange(len(query))] = chance.choice((0, 1, 0xC0, chance.randrange(256)))
        broken.append(bytes(query[: chance.choice((999, 999, chance.randrange(len(query))))]))
    return broken
