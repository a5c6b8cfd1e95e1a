"""Status types and metrics of the DNS zone and the name server."""

from __future__ import annotations

import collections
from typing import Annotated, NotRequired, TypedDict

from neuro.telemetry.stat_declarations import (
    Counter,
    Gauge,
)


class ZoneNode(TypedDict):
    """A node in the DNS zone."""

    node: int
    name: str
    addresses: list[str]
    region: str | None
    is_server: Annotated[bool, "Whether it is listed as a name server of the zone"]
    state: Annotated[
        str,
        "`live`, `silent` (its lease expired), `unready`, or `unreached` (other nodes "
        "cannot connect to it)",
    ]


class Dns(TypedDict):
    """The DNS zone and this node's name server."""

    zone: str
    is_listening: Annotated[
        bool, Gauge("dns_listening", "1 if the node's name server is listening")
    ]
    error: str | None
    nodes: Annotated[
        list[ZoneNode],
        Gauge(
            "dns_nodes",
            "Nodes of the DNS zone by state; `live` nodes are in DNS rotation",
            by="state",
            read=lambda dns: collections.Counter(node["state"] for node in dns["nodes"]),
        ),
    ]
    queries: Annotated[
        dict[str, int],
        "Query counts: `udp`, `tcp` and `limited` (rate limited)",
        Counter("dns_queries", "DNS queries: `udp`, `tcp` and `limited` (rate limited)", by="kind"),
    ]


class DnsFields(TypedDict):
    """The fields that GeoDNS adds to the status of a node."""

    dns: NotRequired[Annotated[Dns | None, "Null if no DNS zone is configured"]]
