"""Validation of rules that involve several options or the host's file system.

Each error message states the problem and, where possible, the fix.
"""

from __future__ import annotations

import ipaddress
import stat
from typing import TYPE_CHECKING, Any

from neuro.abi import constants
from neuro.config.file_snapshot import config_files
from neuro.config.sections.https import AUTO, OFF

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from pathlib import Path

    from neuro.config.option_declaration import Values
    from neuro.util.units import Address

_MS_PER_S = 1_000
_EXTRA_BINDS_MAX = constants.EXTRA_LISTENERS_MAX
_WHOLE_SECONDS = (
    *("cache.default_ttl", "cache.negative_ttl", "cache.stale_when_disconnected", "zone.ttl"),
)
_ETCD_FILES = ("etcd.tls_ca_file", "etcd.tls_certificate_file", "etcd.tls_key_file")
_PRIVATE_FILES = (
    *("objects.token_file", "cluster.tls_key_file", "etcd.tls_key_file", "etcd.password_file"),
)
_TLS_FILES = ("cluster.tls_ca_file", "cluster.tls_certificate_file", "cluster.tls_key_file")
_TLS_KEYS = "`cluster.tls_ca_file`, `cluster.tls_certificate_file` and `cluster.tls_key_file`"

_PURGE_LAG_MS_MIN = 1_000


def find_conflicts(values: Values, sources: Mapping[str, str]) -> Iterator[str]:
    """Yield a `SOURCE: PATH: message` error for each conflict of options or unusable file.

    Args:
        values: Value of every option, by path.
        sources: Where each option was set, by path.
    """

    def format_error(path: str, reason: str) -> str:
        return f"{sources[path]}: {path}: {reason}"

    yield from _find_address_errors(values, format_error=format_error)
    if values["edge.proxy_protocol"] and not values["edge.trusted_proxies"]:
        yield format_error(
            "edge.proxy_protocol", "requires `edge.trusted_proxies`; list the load balancers there"
        )
    if values["edge.trust_forwarded_host"] and not values["edge.trusted_proxies"]:
        yield format_error(
            "edge.trust_forwarded_host", "has no effect without `edge.trusted_proxies`"
        )
    if values["cache.object_bytes_max"] > values["node.cache_size"]:
        yield format_error(
            "cache.object_bytes_max", "exceeds `node.cache_size`; reduce it or enlarge the cache"
        )
    for path in _WHOLE_SECONDS:
        if values[path] % _MS_PER_S:
            yield format_error(path, f"expected whole seconds, found {values[path]}ms")
    origin = values["origin.url"]
    if origin is not None and origin.rpartition("://")[2] == str(values["edge.bind"]):
        yield format_error(
            "origin.url",
            f"`{origin}` is this node's own `edge.bind`, so requests would loop; use the address "
            "of your origin server",
        )
    if 0 < (lag_ms := values["cluster.purge_lag_max"]) < _PURGE_LAG_MS_MIN:
        yield format_error("cluster.purge_lag_max", f"expected 0 or at least 1s, got {lag_ms}ms")
    has_no_vote = values["cluster.control_plane"] or values["cluster.join"]
    can_leave = values["cluster.enabled"] and has_no_vote
    if values["cluster.leave_on_shutdown"] and not can_leave:
        yield format_error(
            "cluster.leave_on_shutdown",
            "requires etcd, or a learner started with `cluster.join`: voters count "
            "toward the quorum even while they are stopped",
        )
    if values["cluster.enabled"]:
        yield from _find_cluster_errors(values, format_error=format_error)
        yield from _find_etcd_errors(values, format_error=format_error)
    yield from _find_file_errors(values, format_error=format_error)


def _find_address_errors(values: Values, *, format_error: Any) -> Iterator[str]:
    """Yield the errors in the addresses that the node listens on."""
    edge: Address = values["edge.bind"]
    admin: Address = values["admin.bind"]
    extra_binds = [("edge.extra_binds", address) for address in values["edge.extra_binds"]]
    for path, address in (("edge.bind", edge), *extra_binds, ("admin.bind", admin)):
        if path == "edge.extra_binds" and address.host == edge.host:
            continue  # Any error is reported for `edge.bind`. Port 80 may only be implied by it.
        if not _is_numeric(address.host):
            yield format_error(
                path, f"`{address.host}` is a host name; expected an IP address to listen on"
            )
        elif not address.is_loopback and not values["node.insecure"]:
            has_tls = path != "admin.bind"
            if has_tls and values["https.certificates"] not in (AUTO, OFF):
                continue
            tls_hint = "configure a certificate with `--tls acme` or `--tls CERTIFICATE,KEY`, "
            yield format_error(
                path,
                f"`{address}` would be reachable from other hosts without TLS; listen on "
                f"`127.0.0.1`, {tls_hint if has_tls else ''}or allow it with `--insecure`",
            )
    if len(extra_binds) > _EXTRA_BINDS_MAX:
        yield format_error(
            "edge.extra_binds",
            f"too many addresses: found {len(extra_binds)}, expected at most {_EXTRA_BINDS_MAX}",
        )
    hosts = {address.host for address in (edge, *values["edge.extra_binds"])}
    families = {False, True} if "::" in hosts else {":" in host for host in hosts}
    for host in values["dns.addresses"]:
        if (":" in host) not in families and not values["edge.proxy_protocol"]:
            yield format_error(
                "dns.addresses",
                f"the node does not listen on the IP version of `{host}`; set `edge.bind` to "
                f"`:{edge.port}`",
            )
    if edge.port and edge == admin:
        yield format_error(
            "admin.bind", f"`{admin}` is already used by `edge.bind`; choose another port"
        )


def _find_cluster_errors(values: Values, *, format_error: Any) -> Iterator[str]:
    tls = [path for path in _TLS_FILES if values[path] is not None]
    for path in _TLS_FILES:
        if tls and path not in tls:
            yield format_error(path, f"not set, but required by `{tls[0]}`")
    for path in ("cluster.raft_bind", "cluster.client_bind"):
        address: Address = values[path]
        if not _is_numeric(address.host):
            yield format_error(
                path,
                f"`{address.host}` is a host name; expected an IP address to listen on",
            )
        elif not address.is_loopback and not tls and not values["node.insecure"]:
            yield format_error(
                path,
                f"`{address}` would be reachable from other hosts without TLS; create "
                "certificates with `neurocache ctl ca`, or allow it with `--insecure`",
            )
    if values["cluster.transport"] == "quic" and not tls:
        yield format_error("cluster.transport", f"`quic` requires {_TLS_KEYS}")
    if values["cluster.managed_ca"] and not tls:
        yield format_error("cluster.managed_ca", f"requires {_TLS_KEYS}")
    peers = values["cluster.peers"]
    if values["cluster.join"] and not peers:
        yield format_error(
            "cluster.join",
            "requires `cluster.peers`; list the members of the existing cluster there",
        )
    nodes = [peer.node for peer in peers or ()]
    if nodes and not values["cluster.join"] and values["node.id"] not in nodes:
        yield format_error(
            "cluster.peers",
            f"does not include this node (ID {values['node.id']}); add it, or correct `node.id`",
        )


def _find_etcd_errors(values: Values, *, format_error: Any) -> Iterator[str]:
    endpoints: tuple[Address, ...] = values["cluster.control_plane"]
    if not endpoints:
        return
    for path in ("cluster.peers", "cluster.join", "cluster.managed_ca"):
        if values[path]:
            yield format_error(
                path, "cannot be used with etcd, where nodes discover each other; remove it"
            )
    if values["etcd.tls_ca_file"] is None and not values["node.insecure"]:
        for endpoint in endpoints:
            if not endpoint.is_loopback:
                yield format_error(
                    "cluster.control_plane",
                    f"the connection to `{endpoint}` would not use TLS; set etcd's CA with "
                    "`--set etcd.tls_ca_file=FILE`, or allow it with `--insecure`",
                )
    needed = (
        ("etcd.tls_certificate_file", "etcd.tls_key_file"),
        ("etcd.tls_key_file", "etcd.tls_certificate_file"),
        ("etcd.tls_certificate_file", "etcd.tls_ca_file"),
        ("etcd.user", "etcd.password_file"),
        ("etcd.password_file", "etcd.user"),
    )
    for given, other in needed:
        if values[given] is not None and values[other] is None:
            yield format_error(other, f"not set, but required by `{given}`")
    content, cluster = values["sharing.content_bind"], values["cluster.raft_bind"]
    advertised = ("cluster.raft_bind", "sharing.content_bind")
    wildcards = [path for path in advertised if values[path].host in ("0.0.0.0", "::")]  # noqa: S104
    for path in wildcards:
        yield format_error(
            path,
            f"`{values[path]}` is advertised to other nodes, which cannot connect to it; use "
            "this node's own IP address",
        )
    if not wildcards and cluster.is_loopback and not content.is_loopback:
        yield format_error(
            "cluster.raft_bind",
            f"other hosts cannot connect to `{cluster}` to confirm purges; set it to "
            f"`{cluster._replace(host=content.host)}`",
        )


def _find_file_errors(values: Values, *, format_error: Any) -> Iterator[str]:
    files = ("objects.token_file", "etcd.password_file")
    for path in (*files, *_TLS_FILES, *_ETCD_FILES):
        file: Path | None = values[path]
        if file is None:
            continue
        try:
            mode = config_files.read_mode(file)
        except OSError as error:
            yield format_error(path, f"`{file}` cannot be read: {error.strerror}")
            continue
        if not stat.S_ISREG(mode):
            yield format_error(path, f"`{file}` is not a file")
        elif path in _PRIVATE_FILES and mode & stat.S_IROTH:
            yield format_error(path, f"`{file}` is world-readable; run `chmod 600 {file}`")


def _is_numeric(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
