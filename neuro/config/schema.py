"""The node's configuration schema: `Config`, the list of all options, and the core sections.

Flags, environment variables, range checks and the reference page are derived from `OPTIONS`. The
other sections are declared in `neuro.config.sections`. Add an option only together with the code
that uses it.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)
from __future__ import annotations

import dataclasses
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from neuro.config.option_declaration import FileUse, Values, keys_of, option
from neuro.config.sections.acme_dns import AcmeDnsConfig
from neuro.config.sections.cache import CacheConfig
from neuro.config.sections.cluster import ClusterConfig, EtcdConfig, SharingConfig
from neuro.config.sections.dns import DnsConfig, ZoneConfig
from neuro.config.sections.https import EXACT_HOST_NAMES, HttpsConfig
from neuro.config.sections.log import LogConfig, TracesConfig
from neuro.config.sections.node import NodeConfig
from neuro.config.sections.policy import PolicyConfig
from neuro.config.sections.prediction import PatternsConfig, PredictionConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import HOST_PATTERNS, NETWORKS, Network
from neuro.config.value_types import (
    ADDRESS,
    ADDRESSES,
    BOOLEAN,
    DURATION,
    HOST_HEADER,
    INTEGER,
    ORIGIN_OR_DIRECTORY,
    PATH,
    SERVER_NAME,
    SIZE,
)
from neuro.util.node_ids import derive_port
from neuro.util.units import Address

_MIB = 1 << 20
_GIB = 1 << 30
_MINUTE_MS = 60_000
_HOUR_MS = 60 * _MINUTE_MS
_THREADS_DEFAULT_MAX = 16  # More threads help only under unusually heavy traffic.
_LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "[::1]")
_EDGE_PORT_OF_NODE_1 = 8080
_ADMIN_PORT_BASE = 9000
_HTTP_PORT, _HTTPS_PORT = 80, 443


def _default_extra_binds(values: Values) -> tuple[Address, ...]:
    host, port = values["edge.bind"]
    return (Address(host, _HTTP_PORT),) if port == _HTTPS_PORT else ()


@dataclass(frozen=True, slots=True, kw_only=True)
class EdgeConfig:
    """Client listener: addresses, trusted proxies, connection limits and timeouts."""

    bind: Address = option(
        ADDRESS,
        "Address and port for client connections (HTTP and HTTPS). The host must be an IP "
        "address. `:443` means all addresses, IPv6 included. Port 0 selects a free port",
        reason="other hosts cannot connect until you allow it",
        default_text="127.0.0.1:(8079 + id)",
        flag="--edge",
        derive=lambda values: Address(
            "127.0.0.1", derive_port(_EDGE_PORT_OF_NODE_1 - 1, values["node.id"])
        ),
        is_public=True,
    )
    extra_binds: tuple[Address, ...] = option(
        ADDRESSES,
        "Up to 8 additional listen addresses, each for both HTTP and HTTPS. Empty means none",
        reason="redirects and ACME challenges arrive on port 80",
        default=(),
        default_text="port 80 of the same host if `edge.bind` has port 443, otherwise none",
        derive=_default_extra_binds,
        is_public=True,
    )
    trusted_proxies: tuple[Network, ...] = option(
        NETWORKS,
        "IP addresses and networks of the proxies and load balancers in front of this node. The "
        "client's real IP address and scheme are taken from `X-Forwarded-For` and "
        "`X-Forwarded-Proto`, or `Forwarded`, only on connections from these addresses",
        reason="any client can forge these headers",
        default=(),
        flag="--trusted-proxies",
        is_public=True,
    )
    trust_forwarded_host: bool = option(
        BOOLEAN,
        "Replace `Host` with `X-Forwarded-Host` or `Forwarded: host=` from a trusted proxy, and "
        "forward `X-Forwarded-Prefix` and similar headers to the origin. Enable it only if the "
        "proxy overwrites or removes these headers in every request",
        reason="most proxies forward a client's own values, which would then select the site",
        default=False,
        is_public=True,
    )
    proxy_protocol: bool = option(
        BOOLEAN,
        "Expect a PROXY protocol header (version 1 or 2) on connections from "
        "`edge.trusted_proxies`",
        reason="load balancers send it only if configured to",
        default=False,
        is_public=True,
    )
    http3: bool = option(
        BOOLEAN,
        "Serve HTTP/3 on the UDP port of `edge.bind`, and advertise it in the `Alt-Svc` header. "
        "If disabled, the port stays closed and clients use HTTP/2 or HTTP/1.1",
        reason="clients fall back to TCP if the UDP port is unreachable",
        default=True,
        is_public=True,
    )
    alt_svc_port: int = option(
        INTEGER,
        "UDP port that the `Alt-Svc` header advertises for HTTP/3. Set it if NAT or a container "
        "port mapping changes the public port. 0 advertises the port of `edge.bind`",
        reason="the public port is usually the listen port",
        default=0,
        minimum=0,
        maximum=65_535,
        is_public=True,
    )
    threads: int = option(
        INTEGER,
        "Number of edge engine threads. They serve cache hits and misses",
        reason="one CPU is left for the Python thread",
        default_text="number of CPUs minus 1, from 1 to 16",
        flag="--threads",
        minimum=1,
        maximum=64,
        derive=lambda _: max(1, min(_THREADS_DEFAULT_MAX, len(os.sched_getaffinity(0)) - 1)),
        is_public=True,
    )
    connections_max: int = option(
        INTEGER,
        "Maximum number of open client connections. At the limit, a new connection replaces the "
        "one that has been idle longest, or gets a 503 if none is idle",
        reason="an idle connection uses 4 KiB, or 40 KiB with TLS and HTTP/2; "
        "`edge.buffer_bytes_max` limits the total",
        default=16_384,
        minimum=1,
        maximum=1_000_000,
        is_public=True,
    )
    buffer_bytes_max: int | None = option(
        SIZE,
        "Memory budget for the buffers of all client connections and their origin requests, "
        "including kernel socket buffers. Above half of it, windows and read-ahead shrink; "
        "above all of it, fetches without a client are cancelled, and then the connections of "
        "the largest or slowest clients are closed. The same applies to the kernel socket buffers "
        "alone, whose budget is 2/3 of the first value of `net.ipv4.tcp_mem`",
        reason="slow clients must not exhaust the memory of the node",
        default_text="half of the memory that the cache, the processes and their tables leave",
        minimum=4 << 20,
        maximum=1 << 40,
        is_public=True,
    )
    spill_bytes_max: int | None = option(
        SIZE,
        "Disk space in `node.data_dir` for buffering request bodies and the responses of slow "
        "clients, so that they do not occupy the origin. One client can use at most 80% of it. "
        "Without space, a body is streamed at the client's speed. 0 disables buffering on disk",
        reason="files on tmpfs would use memory",
        default_text="1 GiB, or 0 if `node.data_dir` is on tmpfs",
        minimum=0,
        maximum=1 << 40,
        is_public=True,
    )
    spill_body_bytes_max: int = option(
        SIZE,
        "Disk space for buffering one request body or response. The rest of a larger body is "
        "streamed at the client's speed",
        reason="also limits what is fetched in vain if the client disconnects",
        default=256 * _MIB,
        minimum=1 << 20,
        maximum=1 << 40,
        is_public=True,
    )
    requests_in_flight_max: int = option(
        INTEGER,
        "Maximum number of requests that are waiting for their response to start. Further "
        "requests get a 503. One client can use at most 80% of the limit and one site slightly "
        "less than all of it, so that others are still served",
        reason="bounds memory use when an origin stalls; cache hits do not count",
        default=8_192,
        minimum=1,
        maximum=16_384,
        is_public=True,
    )
    header_bytes_max: int = option(
        SIZE,
        "Maximum total size of the request line and headers. Larger requests get a 431. The "
        "request line may take 25% of this, up to 64 KiB; a longer one gets a 414",
        reason="allows large cookies and bounds the memory that a slow client can hold",
        default=32_768,
        minimum=1_024,
        maximum=1_048_576,
        is_public=True,
    )
    header_timeout_ms: int = option(
        DURATION,
        "Time limit from the first byte of a request to the end of its headers. Slower requests "
        "get a 408",
        reason="slow headers are more often an attack (Slowloris) than a slow network",
        default=10_000,
        minimum=100,
        maximum=_HOUR_MS,
        is_public=True,
    )
    idle_timeout_ms: int = option(
        DURATION,
        "Keep-alive timeout: how long a client connection may be idle between requests",
        reason="typical for web servers and proxies",
        default=60_000,
        minimum=100,
        maximum=_HOUR_MS,
        is_public=True,
    )
    body_timeout_ms: int = option(
        DURATION,
        "Maximum time without receiving any data of a request body",
        reason="a stalled request body occupies an origin connection",
        default=30_000,
        minimum=100,
        maximum=_HOUR_MS,
        is_public=True,
    )
    send_timeout_ms: int = option(
        DURATION,
        "Maximum time during which a client does not read any data of its response",
        reason="a client that does not read keeps its object pinned in the cache",
        default=30_000,
        minimum=100,
        maximum=_HOUR_MS,
        is_public=True,
    )
    tunnels_max: int = option(
        INTEGER,
        "Maximum number of WebSockets and other upgraded connections. At the limit, the client "
        "with the most connections loses one to a client with fewer; other attempts get a 503",
        reason="each uses one additional file descriptor and up to 32 KiB",
        default=4_096,
        minimum=0,
        maximum=1_000_000,
        is_public=True,
    )
    tunnel_idle_timeout_ms: int = option(
        DURATION,
        "Close a WebSocket or other upgraded connection after this time without data in either "
        "direction. A response without `Content-Length` may also be silent for this long",
        reason="common libraries send a ping every 15 to 60 seconds",
        default=600_000,
        minimum=100,
        maximum=24 * _HOUR_MS,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class OriginConfig:
    """Origin of the default site, and the default origin connection limit of all sites."""

    url: str | None = option(
        ORIGIN_OR_DIRECTORY,
        "Origin server for every host that does not match a `[[site]]`. Without an origin and "
        "without sites, the node serves only the object API under `/cache/`",
        flag="--origin",
        is_public=True,
    )
    host: str | None = option(
        HOST_HEADER,
        "`Host` header sent to the origin. If unset, the client's `Host` is forwarded, unless "
        "`origin.url` has a public host name such as `example.org`, which is then used",
        is_public=True,
    )
    tls_ca_file: Path | None = option(
        PATH,
        "CA certificates for verifying an HTTPS origin, or the origin's own certificate. If unset, "
        "the system trust store is used",
        file=FileUse("reload", is_secret=False),
        is_public=True,
    )
    tls_server_name: str | None = option(
        SERVER_NAME,
        "Server name (SNI) sent to an HTTPS origin and verified against its certificate. If "
        "unset, the host of `origin.url` is used, or `origin.host` if that host is an IP address",
        is_public=True,
    )
    connections_max: int = option(
        INTEGER,
        "Maximum number of concurrent connections to one origin, unless its site or route sets "
        "`connections_max`. Further requests are queued for up to `site.timeouts.queue`. Streams "
        "such as server-sent events have a separate limit of the same size. No origin gets more "
        "than 1/6 of the open file limit",
        reason="equals the default of `edge.requests_in_flight_max`",
        default=8_192,
        minimum=1,
        maximum=16_384,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectsConfig:
    """Object API: store, read and delete objects under `/cache/`."""

    token_file: Path | None = option(
        PATH,
        "File with the node's bearer token (`Authorization: Bearer ...`). The token permits "
        "object writes, purges and the use of the admin API. If this option is set, every "
        "write requires the token. Otherwise local clients can write without it, if the node does "
        "not serve a site",
        reason="created on first start and readable only by the node's user; `neurocache ctl` "
        "reads it from there",
        default_text="`token` in `node.data_dir`",
        flag="--token-file",
        is_public=True,
    )
    local_writes: bool = option(
        BOOLEAN,
        "Allow local clients to write objects without a token, even if the node serves sites. "
        "Behind a proxy on the same host, this can open writes to everyone",
        reason="behind a plain `proxy_pass`, remote clients look like local ones",
        default=False,
        flag="--local-writes",
        is_public=True,
    )
    hosts: tuple[str, ...] = option(
        HOST_PATTERNS,
        "Hosts on which `/cache/` is routed to the object API instead of the site. "
        "`*.example.org` and `*` are allowed. Hosts without a site always serve the object API",
        reason="a site may have its own URLs under `/cache/`",
        default_text="none; `localhost,127.0.0.1,[::1]` with `objects.local_writes`",
        derive=lambda values: _LOOPBACK_HOSTS if values["objects.local_writes"] else (),
        is_public=True,
    )
    copies: int = option(
        INTEGER,
        "Number of nodes that store an object before its `PUT` is acknowledged. In a smaller "
        "cluster, all nodes store it",
        reason="an object survives the loss of any one node",
        default=2,
        minimum=1,
        maximum=5,
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminConfig:
    """Admin port (dashboard, metrics, health checks, admin API) and purge access."""

    bind: Address = option(
        ADDRESS,
        "Listen address for the dashboard, `/metrics`, `/healthz`, `/readyz` and `/api/v1/`",
        reason="it exposes operational data, so only this host can connect",
        default_text="127.0.0.1:(9000 + id)",
        flag="--admin",
        derive=lambda values: Address(
            "127.0.0.1", derive_port(_ADMIN_PORT_BASE, values["node.id"])
        ),
        is_public=True,
    )
    names: tuple[str, ...] = option(
        EXACT_HOST_NAMES,
        "Additional host names that the admin port accepts in the `Host` header. It always "
        "accepts its IP addresses, this host's name, the certificate's names and, unless it "
        "listens on loopback, private network names. Other names are rejected to prevent DNS "
        "rebinding attacks",
        reason="the built-in names cover most setups",
        default=(),
        is_public=True,
    )
    require_login: bool = option(
        BOOLEAN,
        "Require a dashboard session or a token for the metrics and the totals too, so that only "
        "the health checks need none. Set it if a proxy publishes the admin port",
        reason="Prometheus reads `/metrics` without a token",
        default=False,
        is_public=True,
    )
    token_file: Path | None = option(
        PATH,
        "File with an additional token that permits purges but not object writes. It is valid on "
        "the admin port, and for `PURGE` requests on the client port",
        reason="a purge can send all traffic to the origin",
        key="purge_token_file",
        is_public=True,
    )
    purge_from: tuple[Network, ...] = option(
        NETWORKS,
        "IP addresses and networks that may send `PURGE` requests to the client port without a "
        "token. A proxy in front of the node must be in `edge.trusted_proxies` and set "
        "`X-Forwarded-For`; otherwise all its clients appear to have its address",
        reason="behind a local proxy, even 127.0.0.1 can be any client",
        default=(),
        is_public=True,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The complete, validated configuration of a node. Sizes are bytes, durations milliseconds."""

    node: NodeConfig
    edge: EdgeConfig
    https: HttpsConfig
    acme_dns: AcmeDnsConfig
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
    private_files: tuple[Path, ...] = dataclasses.field(default=(), compare=False)
    """The node's own file and the secrets that it names, even if the revision does not use them."""
    lacks_revision: bool = False
    """Whether the node responds with 503, because `sites` may lack the revision's access rules."""
    down_sites: frozenset[str] = frozenset()
    """Titles of the sites that respond with 503, because something that they need is unusable."""


SECTIONS: dict[str, type[Any]] = {
    "node": NodeConfig,
    "edge": EdgeConfig,
    "https": HttpsConfig,
    "acme_dns": AcmeDnsConfig,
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


OPTIONS = tuple(
    dataclasses.replace(declared, section=section)
    for section, section_type in SECTIONS.items()
    for declared in keys_of(section_type).values()
)
"""All node options, in the order of the reference page. A derived default may depend only on
earlier options.
"""
