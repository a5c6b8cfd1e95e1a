"""Every option of a node: its type, default, range, and the reason for the default.

Owns the table that flags, variables, checks and the reference page are made from. Reads nothing.
An option stands here only when something acts on it."""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import dataclasses
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from neuro.config.kinds import (
    ADDRESS,
    ADDRESSES,
    BOOLEAN,
    DURATION,
    HOST_FIELD,
    INTEGER,
    ORIGIN_URL,
    PATH,
    SERVER_NAME,
    SIZE,
)
from neuro.config.option import Option, option
from neuro.config.sections.cache import CacheConfig
from neuro.config.sections.cluster import ClusterConfig, EtcdConfig, SharingConfig
from neuro.config.sections.dns import DnsConfig, ZoneConfig
from neuro.config.sections.https import EXACT_HOST_NAMES, HttpsConfig
from neuro.config.sections.log import LogConfig, TracesConfig
from neuro.config.sections.node import NodeConfig
from neuro.config.sections.policy import PolicyConfig
from neuro.config.sections.prediction import PatternsConfig, PredictionConfig
from neuro.config.sites.kinds import HOST_PATTERNS, NETWORKS, Network
from neuro.config.sites.schema import SiteConfig
from neuro.units import Address

_MIB = 1 << 20
_GIB = 1 << 30
_MINUTE_MS = 60_000
_HOUR_MS = 60 * _MINUTE_MS
_THREADS_DEFAULT_MAX = 16  # more only pays with traffic that its operator knows about
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "[::1]")
_EDGE_PORT_OF_NODE_1 = 8080
_ADMIN_PORT_BASE = 9000


@dataclass(frozen=True, slots=True, kw_only=True)
class EdgeConfig:
    """The listener for clients, and what one client may cost."""

    bind: Address = option(
        ADDRESS,
        "Address that clients connect to; the host is numeric, port 0 lets the kernel choose",
        reason="only this machine, until somebody decides otherwise",
        default_text="127.0.0.1:(8079 + id)",
        flag="--edge",
        derive=lambda values: Address("127.0.0.1", _EDGE_PORT_OF_NODE_1 + values["node.id"] - 1),
    )
    extra_binds: tuple[Address, ...] = option(
        ADDRESSES,
        "Up to 8 further addresses whose clients are served alike, by http and https: "
        "`0.0.0.0:80` beside a `bind` of `0.0.0.0:443`",
        reason="one port is enough for both",
        default=(),
        default_text="none",
        flag="--edge-extra-binds",
    )
    trusted_proxies: tuple[Network, ...] = option(
        NETWORKS,
        "Addresses and networks of the proxies and load balancers in front of this node. Only "
        "their `X-Forwarded-For` and `X-Forwarded-Proto`, or `Forwarded`, are trusted for the "
        "client's address and scheme",
        reason="anybody else could claim to be anybody",
        default=(),
        flag="--trusted-proxies",
    )
    trust_forwarded_host: bool = option(
        BOOLEAN,
        "Whether `X-Forwarded-Host` or `Forwarded: host=` from a trusted proxy replaces `Host`, "
        "and `X-Forwarded-Prefix` and similar headers reach the origin. Enable it only if the "
        "proxy overwrites or removes these headers in every request",
        reason="most proxies pass on a client's own values, which would then select the site",
        default=False,
        flag="--trust-forwarded-host",
    )
    proxy_protocol: bool = option(
        BOOLEAN,
        "Connections from `edge.trusted_proxies` begin with the PROXY protocol, version 1 or 2",
        reason="only balancers that are told to speak it do",
        default=False,
    )
    alt_svc_port: int = option(
        INTEGER,
        "UDP port at which clients find HTTP/3, told to them in `Alt-Svc`, where a router or a "
        "container's mapping gives `edge.bind` another number outside; 0: the same number",
        reason="most nodes are reached at the port that they listen on",
        default=0,
        flag="--alt-svc-port",
        minimum=0,
        maximum=65_535,
    )
    threads: int = option(
        INTEGER,
        "Native threads that answer hits",
        reason="one CPU stays free for misses, which one Python thread handles",
        default_text="CPUs - 1, from 1 to 16",
        flag="--threads",
        minimum=1,
        maximum=64,
        derive=lambda _: max(1, min(_THREADS_DEFAULT_MAX, len(os.sched_getaffinity(0)) - 1)),
    )
    connections_max: int = option(
        INTEGER,
        "Open client connections; a further one takes the place of that which has been idle "
        "longest, and gets 503 where none is idle",
        reason="an idle connection takes 4 KiB, or 40 KiB with TLS and HTTP/2; "
        "`edge.buffer_bytes_max` limits the memory of all",
        default=16_384,
        minimum=1,
        maximum=1_000_000,
    )
    buffer_bytes_max: int | None = option(
        SIZE,
        "Memory budget for the buffers of all client connections and their origin requests, "
        "including kernel socket buffers. Above half of it, windows and read-ahead shrink; "
        "above all of it, the slowest connections are closed",
        reason="slow clients must not exhaust the memory of the node",
        default_text="half of the memory limit that remains after `node.memory` and 128 MiB",
        minimum=4 << 20,
        maximum=1 << 40,
    )
    requests_in_flight_max: int = option(
        INTEGER,
        "Requests that wait for an answer to begin; further ones get 503. One client alone gets "
        "at most four fifths, one site nearly all, so that others are served",
        reason="bounds memory when an origin stalls; hits are not counted",
        default=8_192,
        minimum=1,
        maximum=16_384,
    )
    fast_path: bool = option(
        BOOLEAN,
        "Handle common misses in the edge engine. If `false`, every miss takes the slow path "
        "through Python",
        reason="a miss on the slow path costs about 10 times as much CPU",
        default=True,
    )
    shadow_check_every: int = option(
        INTEGER,
        "Of so many misses that the engine fetches by itself, one is judged again by the rules and "
        "compared. 0: the engine fetches nothing by itself, and a miss costs ten times as much",
        reason="a check costs as much as twenty misses",
        default=1_000,
        minimum=1,
        maximum=1_000_000,
    )
    request_line_bytes_max: int = option(
        SIZE,
        "Longest request line; beyond: 414",
        reason="RFC 9112 section 3 recommends at least 8000",
        default=8_192,
        minimum=256,
        maximum=65_536,
    )
    header_bytes_max: int = option(
        SIZE,
        "Longest request head; beyond: 431",
        reason="room for large cookies, and a bound on what a slow client holds",
        default=32_768,
        minimum=1_024,
        maximum=1_048_576,
    )
    header_timeout_ms: int = option(
        DURATION,
        "Time from the first byte of a request to the end of its head; beyond: 408",
        reason="slow heads are an attack more often than a slow line",
        default=10_000,
        minimum=100,
        maximum=_HOUR_MS,
    )
    idle_timeout_ms: int = option(
        DURATION,
        "Time a connection may wait between requests",
        reason="what common servers and proxies use",
        default=60_000,
        minimum=100,
        maximum=_HOUR_MS,
    )
    body_timeout_ms: int = option(
        DURATION,
        "Time without any byte of a request body",
        reason="a stalled upload holds an origin connection",
        default=30_000,
        minimum=100,
        maximum=_HOUR_MS,
    )
    send_timeout_ms: int = option(
        DURATION,
        "Time in which a client takes no byte of its response",
        reason="a client that does not read pins its object in the slab",
        default=30_000,
        minimum=100,
        maximum=_HOUR_MS,
    )
    tunnels_max: int = option(
        INTEGER,
        "WebSocket connections carried to origins at once; beyond, the client with most gives way "
        "to those with fewer, and others get 503",
        reason="each takes a file beside the client's own, and 32 KiB at worst",
        default=4_096,
        minimum=0,
        maximum=1_000_000,
    )
    tunnel_idle_timeout_ms: int = option(
        DURATION,
        "Time in which no byte moves on a WebSocket connection; then it is closed",
        reason="longer than the pings of common libraries, 15 to 60 seconds, are apart",
        default=600_000,
        minimum=100,
        maximum=24 * _HOUR_MS,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class OriginConfig:
    """The server of the default site; limits and timeouts hold for the origins of every site."""

    url: str | None = option(
        ORIGIN_URL,
        "Where misses go whose host no `[[site]]` names; without it and without sites only the "
        "object API below `/cache/` answers",
        flag="--origin",
    )
    host: str | None = option(
        HOST_FIELD,
        "Host field of requests to the origin; none: the client's, or the host of `origin.url` "
        "where that is a public name such as `example.org`",
    )
    tls_ca_file: Path | None = option(
        PATH,
        "Certificate authorities that vouch for an `https` origin; none: the system's",
    )
    tls_server_name: str | None = option(
        SERVER_NAME,
        "Name that an `https` origin is called in the handshake, and must have a certificate for; "
        "none: the host of `origin.url`, or `origin.host` where that is an address",
    )
    connections_max: int = option(
        INTEGER,
        "Connections to an origin at once; further requests wait for as long as an answer may "
        "take. Live streams (`text/event-stream`) have as many of their own. Lower it to protect "
        "a weak origin from a cold cache",
        reason="as many as requests may wait; long bodies, which cost memory, are 256 at most",
        default=8_192,
        minimum=1,
        maximum=16_384,
    )
    connect_timeout_ms: int = option(
        DURATION,
        "Time to connect, TLS included",
        reason="two lost SYN packets are survived",
        default=5_000,
        minimum=10,
        maximum=_HOUR_MS,
    )
    first_byte_timeout_ms: int = option(
        DURATION,
        "Time from the end of the request to the head of the response; beyond: 504",
        reason="slow pages exist; a client rarely waits longer",
        default=60_000,
        minimum=10,
        maximum=_HOUR_MS,
    )
    between_bytes_timeout_ms: int = option(
        DURATION,
        "Time without any byte of a response body; of an event stream at least 10 minutes",
        reason="a stalled origin must not hold its waiters",
        default=30_000,
        minimum=10,
        maximum=_HOUR_MS,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectsConfig:
    """The object API below `/cache/`."""

    token_file: Path | None = option(
        PATH,
        "File with the node's token (`Authorization: Bearer ...`): whoever has it may write "
        "objects, purge, and ask the admin port from elsewhere. If one is named, every write needs "
        "it; else programs on this machine write without one, where no site is served",
        reason="made at the first start, readable by the node's user only, where `neurocache ctl` "
        "finds it",
        default_text="`token` in `node.data_dir`",
        flag="--token-file",
    )
    local_writes: bool = option(
        BOOLEAN,
        "Let programs on this machine write without a token, whatever the node serves. Behind a "
        "proxy on the same machine that may be anybody",
        reason="with a plain `proxy_pass` in front, an outsider looks like such a program",
        default=False,
        flag="--local-writes",
    )
    hosts: tuple[str, ...] = option(
        HOST_PATTERNS,
        "Hosts on which `/cache/` belongs to the object API instead of the site; "
        "`*.example.org` and `*` are allowed. Hosts without a site always serve the API",
        reason="a site may have its own URLs below `/cache/`",
        default_text="none; `localhost,127.0.0.1,[::1]` with `objects.local_writes`",
        flag="--object-hosts",
        derive=lambda values: _LOOPBACK_HOSTS if values["objects.local_writes"] else (),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminConfig:
    """The port for operators."""

    bind: Address = option(
        ADDRESS,
        "Address of the dashboard, `/metrics`, `/healthz`, `/readyz` and `/api/v1/`",
        reason="it shows what the node does: only this machine may look",
        default_text="127.0.0.1:(9000 + id)",
        flag="--admin",
        derive=lambda values: Address("127.0.0.1", _ADMIN_PORT_BASE + values["node.id"]),
    )
    names: tuple[str, ...] = option(
        EXACT_HOST_NAMES,
        "Further host names by which this port may be asked. It answers to its addresses, to this "
        "machine's name, to the names of the certificate and, beyond loopback, to names of private "
        "networks; a web page could point any other name here, and read what the node tells",
        reason="these are what most ask by",
        default=(),
        flag="--admin-names",
    )
    token_file: Path | None = option(
        PATH,
        "File with a further token, for applications that purge and may not write objects; on this "
        "port and with the method PURGE on the edge",
        reason="who may purge can send all traffic to the origin",
        key="purge_token_file",
        flag="--purge-token-file",
    )
    purge_from: tuple[Network, ...] = option(
        NETWORKS,
        "Addresses and networks of applications that may use the method PURGE on the edge without "
        "a token. A proxy in front has to stand in `edge.trusted_proxies` and write "
        "`X-Forwarded-For`, or all its clients have its address",
        reason="behind a proxy on this machine even 127.0.0.1 may be anybody",
        default=(),
        flag="--purge-from",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """Everything that was set, checked, in one unit each."""

    node: NodeConfig
    edge: EdgeConfig
    https: HttpsConfig
    zone: ZoneConfig
    dns: DnsConfig
    origin: OriginConfig
    cache: CacheConfig
    objects: ObjectsConfig
    admin: AdminConfig
    cluster: ClusterConfig
    etcd: EtcdConfig
    sharing: SharingConfig
    patterns: PatternsConfig
    prediction: PredictionConfig
    policy: PolicyConfig
    log: LogConfig
    traces: TracesConfig
    sites: tuple[SiteConfig, ...] = ()


SECTIONS: dict[str, type[Any]] = {
    "node": NodeConfig,
    "edge": EdgeConfig,
    "https": HttpsConfig,
    "zone": ZoneConfig,
    "dns": DnsConfig,
    "origin": OriginConfig,
    "cache": CacheConfig,
    "objects": ObjectsConfig,
    "admin": AdminConfig,
    "cluster": ClusterConfig,
    "etcd": EtcdConfig,
    "sharing": SharingConfig,
    "patterns": PatternsConfig,
    "prediction": PredictionConfig,
    "policy": PolicyConfig,
    "log": LogConfig,
    "traces": TracesConfig,
}


def _collect_options() -> tuple[Option, ...]:
    options = []
    for section, section_type in SECTIONS.items():
        for item in dataclasses.fields(section_type):
            facts = dict(item.metadata["option"])
            key = facts.pop("key") or item.name.removesuffix("_ms")
            flag = facts.pop("flag") or f"--{section}-{key}".replace("_", "-")
            options.append(
                Option(section=section, key=key, attribute=item.name, flag=flag, **facts)
            )
    return tuple(options)


OPTIONS = _collect_options()
"""Every option, in the order of the reference page. Derived defaults use earlier options only."""
