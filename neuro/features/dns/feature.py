"""GeoDNS service of one node: publishes its health, probes peers and serves the zone.

Health reports and ACME DNS-01 challenge responses are shared through the cluster's system table.
The service is level-triggered: each iteration reads the configuration and the local replica, and
reconciles the difference. Responses never wait for the cluster. Without a quorum, they are based on
this node's own probes.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import logging
from dataclasses import astuple, replace
from functools import partial
from itertools import starmap
from typing import TYPE_CHECKING, Final

import msgpack

from neuro.cluster.coordination.responsiveness import Link
from neuro.edge.feature import Feature
from neuro.errors import InvalidArgument, NeuroCacheError
from neuro.features.dns.listener import NameServer
from neuro.features.dns.peer_probes import (
    PROBE_INTERVAL_S,
    detect_public_addresses,
    get_bind_addresses,
    probe_peers,
)
from neuro.features.dns.status import Dns, DnsFields, ZoneNode
from neuro.features.dns.zone import node_health
from neuro.features.dns.zone.geo_routing import GeoRouter
from neuro.features.dns.zone.node_health import LIVE, Host, Report
from neuro.features.dns.zone.responder import Responder, Zone
from neuro.native import GeoDatabase
from neuro.telemetry.alerts import Row, make_alerts
from neuro.util.backoff import Backoff
from neuro.util.deadlines import scale_deadline
from neuro.util.listener import describe_bind_error
from neuro.util.service import Commit, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.config.sections.dns import ZoneConfig
    from neuro.telemetry.schemas.status import Alert
    from neuro.telemetry.stat_declarations import Stats
    from neuro.util.units import Address

NAME_SERVERS_MAX: Final = 4
"""Nodes with an NS record, lowest IDs first. This many fit in one UDP response."""
POLL_INTERVAL_S: Final = 0.25
RETRY_S_MAX: Final = 2.0
PUBLISH_TIMEOUT_S: Final = scale_deadline(25.0)
"""Timeout for all nodes to serve a challenge response. Covers the lease expiry of a dead node."""
LEAVE_TIMEOUT_S: Final = 10.0
"""Timeout for the cluster to learn that this node is leaving. Covers several elections. Without a
quorum, the cluster never learns it.
"""
_PORT_MAX: Final = 65_535
_REPORTS: Final = "dns/node/"
_CHALLENGES: Final = "dns/acme-challenge/"
_log = logging.getLogger("neuro.server")


def parse_report(data: bytes) -> Report | None:
    """Decode a node's DNS health report from msgpack; return None if it is malformed.

    It does not raise, so that one node's bad report cannot stop the other nodes from serving DNS.
    """
    try:
        host, *values = msgpack.unpackb(data, use_list=False)[:6]  # Newer builds may add fields.
        report = Report(Host(*host), *values)
        for address in report.host.addresses:
            ipaddress.ip_address(str(address))
        numbers = report.host.node, report.port, report.challenges_revision
        is_valid = all(type(each) is int for each in numbers + report.reached + report.unreached)
    except ValueError, TypeError, KeyError:
        return None
    return report if is_valid and 0 <= report.port <= _PORT_MAX else None


class DnsFeature(Feature):
    """Background service that serves the cluster's DNS zone from this node.

    It is idle while no zone is configured.
    """

    schema_fields = {"Status": DnsFields}

    def __init__(
        self,
        config: Config,
        control: Control | None,
        edge_port: int,
        is_ready: Callable[[], bool],
    ) -> None:
        self._config = config
        self._control = control
        self._plane = None if control is None else control.plane
        self._is_ready = is_ready
        self._node, self._port = config.node.id, config.edge.alt_svc_port or edge_port
        self._host: Host | None = None
        self._reports: dict[int, Report] = {}
        self._health: dict[int, str] = {}
        self._own_challenge = b""
        self._server: NameServer | None = None
        self._geo_router: tuple[tuple[ZoneConfig, float], GeoRouter] | None = None
        self._failures: list[tuple[Address, int | None]] = []  # Bind failures last logged.
        self._errors = {"listen": "", "geo": ""}
        self._now_s = asyncio.get_running_loop().time
        self._in_rotation_s: float | None = None  # When this node was last in DNS rotation.
        self._has_zone = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        self._configure(self._config)
        async with run_tasks(self._serve_forever, self._report, self._probe_peers):
            yield
        self._stop_listening()

    async def prepare(self, config: Config) -> Commit:
        return partial(self._configure, config)

    def _configure(self, config: Config) -> None:
        self._config = config
        if config.zone.name is not None:
            self._has_zone.set()

    def describe_status(self) -> DnsFields:
        return {"dns": self.describe()}

    def read_metrics(self) -> Iterator[Stats]:
        yield Dns, self.describe()

    def list_alerts(self, status: DnsFields) -> list[Alert]:
        return [] if (dns := status["dns"]) is None else make_alerts("cluster", _check_dns(dns))

    async def leave(self) -> None:
        """Wait at shutdown until this node's address has expired from the caches of DNS resolvers.

        The node must already report itself unready, which removes it from DNS responses. The wait
        ends two TTLs after that removal, which a Raft election can delay. It ends early if no other
        node is healthy enough to take the clients.
        """
        has_logged = False
        is_in_rotation = self._node in node_health.choose_rotation(self._health)
        deadline_s = self._now_s() + LEAVE_TIMEOUT_S
        while self._in_rotation_s is not None:
            if is_in_rotation and self._is_reported_ready():
                self._in_rotation_s = min(self._now_s(), deadline_s)
            left_s = self._in_rotation_s + 2 * self._config.zone.ttl_ms / 1_000 - self._now_s()
            others = (state for node, state in self._health.items() if node != self._node)
            if left_s <= 0 or self._has_left_cluster() or LIVE not in others:
                return
            if not has_logged:
                has_logged = True
                _log.info("leaving dns rotation", extra={"remaining_s": round(left_s)})
            await asyncio.sleep(POLL_INTERVAL_S)

    def get_dns_states(self) -> dict[int, str]:
        """Return the health state of each node in the zone, by ID; empty without a zone."""
        return self._health

    def describe(self) -> Dns | None:
        """Return the DNS section of the status document, or None if no zone is configured."""
        zone = self._config.zone
        if zone.name is None:
            return None
        nodes: list[ZoneNode] = [
            {
                "node": node,
                "name": f"{report.host.label}.{zone.name}",
                "addresses": list(report.host.addresses),
                "region": report.host.region or None,
                "is_server": index < NAME_SERVERS_MAX,
                "state": self._health[node],
            }
            for index, (node, report) in enumerate(self._reports.items())
        ]
        return {
            "zone": zone.name,
            "is_listening": self._server is not None and bool(self._server.addresses),
            "error": "; ".join(filter(None, self._errors.values())) or None,
            "nodes": nodes,
            "queries": {} if self._server is None else dict(self._server.counts),
        }

    # ------------------------------------------------------------- ACME DNS-01 challenges

    async def show(self, text: bytes) -> None:
        """Publish a DNS-01 challenge response, and wait until every live node serves it.

        Raises:
            OSError, NeuroCacheError: Some node does not serve it in time, or the write failed.
        """
        self._own_challenge, revision = text, 0
        if self._plane is not None:
            await self._plane.system.put(f"{_CHALLENGES}{self._node}", text)
            revision = self._plane.system.find(f"{_CHALLENGES}{self._node}")[0]
        deadline_s = self._now_s() + PUBLISH_TIMEOUT_S
        while late := self._find_late(text, revision):
            if self._now_s() > deadline_s:
                nodes = ", ".join(map(str, late))
                raise TimeoutError(
                    f"node {nodes} does not serve the DNS-01 challenge record: run `neurocache "
                    "doctor` on that node"
                )
            await asyncio.sleep(POLL_INTERVAL_S / 5)

    async def clear(self) -> None:
        """Remove this node's DNS-01 challenge response, and any left behind by dead nodes."""
        self._own_challenge = b""
        if self._plane is not None:
            kept = {f"{_CHALLENGES}{node}" for node in self._get_leased_nodes() - {self._node}}
            for name in self._plane.system.items(_CHALLENGES).keys() - kept:
                await self._plane.system.put(name, None)

    def _find_late(self, text: bytes, revision: int) -> list[int]:
        server = self._server
        if server is None or not server.addresses or text not in server.responder.zone.challenges:
            return [self._node]
        live = self._get_leased_nodes() - {self._node}
        return [
            n for n, r in self._reports.items() if n in live and r.challenges_revision < revision
        ]

    # ------------------------------------------------------------- serving the zone

    async def _serve_forever(self) -> None:
        while True:
            config = self._config
            if config.zone.name is None:
                self._stop_listening()
                self._reports, self._health = {}, {}
                self._has_zone.clear()
                await self._has_zone.wait()
            # Any earlier, this node would list only itself, so let resolvers use another server.
            elif self._server is not None or self._is_cluster_reachable() or self._is_ready():
                try:
                    await self._reconcile(config, config.zone.name)
                except OSError as error:
                    text = f"cannot detect this host's IP address ({error}): set `dns.addresses`"
                    self._record_error("listen", text)
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _reconcile(self, config: Config, name: str) -> None:
        if self._host is None:
            self._host = Host(
                self._node, config.node.region or "", await detect_public_addresses(config)
            )
        geo_router = await self._load_geo_router(config)
        challenges_revision, challenges = self._read(_CHALLENGES)
        serial, reports = self._read_reports()
        # A failed member misses purges until it restarts: list it only if no other node is live.
        has_failed = self._control is not None and self._control.ended.done()
        is_ready = self._is_ready() and not has_failed
        own = Report(self._host, self._port, is_ready, *self._list_probe_results())
        reports[self._node] = replace(own, challenges_revision=challenges_revision)
        reports, is_current = dict(sorted(reports.items())), self._is_cluster_reachable()
        self._reports = reports
        if is_current:
            self._health = node_health.evaluate_health(reports, self._get_leased_nodes())
        else:
            self._health = node_health.evaluate_health_locally(reports, self._node, self._health)
        in_rotation = node_health.choose_rotation(self._health)
        if self._node in in_rotation:
            self._in_rotation_s = self._now_s()
        zone = Zone(
            name=name,
            ttl_s=config.zone.ttl_ms // 1_000,
            address_count=config.zone.addresses,
            serial=serial or 1,
            servers=tuple(report.host for report in reports.values()),
            server_count=NAME_SERVERS_MAX,
            in_rotation=tuple(reports[node].host for node in in_rotation),
            own=self._host,
            challenges=tuple(sorted({*challenges.values(), self._own_challenge} - {b""})),
            is_current=is_current,
        )
        self._serve(config, zone, geo_router)

    def _serve(self, config: Config, zone: Zone, geo_router: GeoRouter) -> None:
        if self._server is None:
            self._server = NameServer(
                Responder(zone, geo_router.find_region), config.dns.responses_per_s
            )
        server, before = self._server, self._server.responder
        if before.zone.in_rotation != zone.in_rotation:
            _log.info("dns rotation changed", extra={"nodes": self._health})
        if (before.zone, before.find_region) != (zone, geo_router.find_region):
            server.responder = Responder(zone, geo_router.find_region)
        if self._errors["listen"] or not server.addresses:
            self._listen(server, get_bind_addresses(config, zone.own.addresses))

    def _listen(self, server: NameServer, addresses: list[Address]) -> None:
        """Try to bind each address that is not bound yet, and log the failures."""
        failed: dict[Address, OSError] = {}
        for address in (each for each in addresses if each not in server.addresses):
            try:
                server.listen(address)
            except OSError as error:
                failed[address] = error
            else:
                details = {"zone": server.responder.zone.name, "address": str(address)}
                _log.info("dns server listening", extra=details)
        failures = [(address, error.errno) for address, error in failed.items()]
        if failures != self._failures or not failed:  # Finding a port's owner is slow.
            self._failures = failures
            self._record_error("listen", "; ".join(starmap(_describe_failure, failed.items())))

    def _stop_listening(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None

    async def _load_geo_router(self, config: Config) -> GeoRouter:
        file, zone, changed_s = config.node.geo_file, config.zone, 0.0
        with contextlib.suppress(OSError):  # Reported below.
            changed_s = file.stat().st_ctime if file is not None else 0.0  # Also covers chmod.
        if self._geo_router is None or self._geo_router[0] != (zone, changed_s):
            geography, problem = None, ""
            try:
                if file is not None:
                    geography = await asyncio.to_thread(lambda: GeoDatabase(file.read_bytes()))
                elif zone.countries or zone.continents:
                    problem = (
                        "routing by country or continent requires a GeoIP database: set "
                        "`node.geo_file`"
                    )
            except OSError as error:
                problem = f"cannot read `{file}`: {error.strerror}"
            except InvalidArgument:
                problem = (
                    f"invalid `node.geo_file` `{file}`: expected an uncompressed MaxMind DB "
                    "(.mmdb) with country data"
                )
            self._record_error("geo", problem)
            regions = dict(zone.countries), dict(zone.continents)
            self._geo_router = (zone, changed_s), GeoRouter(zone.networks, *regions, geography)
        return self._geo_router[1]

    def _record_error(self, kind: str, text: str) -> None:
        if text and text != self._errors[kind]:
            _log.error("dns server error", extra={"reason": text})
        self._errors[kind] = text

    # ------------------------------------------------------------- cluster state

    def _is_cluster_reachable(self) -> bool:
        control = self._control
        return control is None or not (control.find_faults() or control.ended.done())

    def _has_left_cluster(self) -> bool:
        """Whether this node has left the cluster permanently, so its view of peers is outdated."""
        control = self._control
        return control is None or control.ended.done() or "store_removed" in control.find_faults()

    def _is_reported_ready(self) -> bool:
        """Whether this node's last committed report, which its peers rely on, says it is ready."""
        report = self._read_reports()[1].get(self._node)
        return report is not None and report.is_ready

    def _get_leased_nodes(self) -> set[int]:
        """Return the IDs of nodes with a lease, and this node's: a standalone node has no lease."""
        return {self._node, *(node.id for node in (self._plane.nodes() if self._plane else ()))}

    def _read(self, prefix: str) -> tuple[int, dict[str, bytes]]:
        """Return the newest revision under a key prefix, and the values by key."""
        found = {} if self._plane is None else self._plane.system.find_all(prefix)
        newest = max((revision for revision, _ in found.values()), default=0)
        return newest, {name: value for name, (_, value) in found.items()}

    def _read_reports(self) -> tuple[int, dict[int, Report]]:
        """Return the zone serial and the health reports of current members.

        The serial is the log index of the newest report, which is the same on all nodes.
        """
        serial, values = self._read(_REPORTS)
        members = () if self._control is None else self._control.list_members()
        reports = {}
        for value in values.values():
            if (report := parse_report(value)) is not None and report.host.node in members:
                reports[report.host.node] = report
        return serial, reports

    async def _report(self) -> None:
        name = f"{_REPORTS}{self._node}"
        backoff = Backoff(POLL_INTERVAL_S, RETRY_S_MAX)
        while self._plane is not None:
            await self._has_zone.wait()
            if (own := self._reports.get(self._node)) is not None and self._is_cluster_reachable():
                value = msgpack.packb(astuple(own))
                removed = self._find_removed()
                if removed or self._plane.system.find(name)[1] != value:
                    try:
                        # Write this node's report first, so that the serial never decreases.
                        await self._plane.system.put(name, value)
                        for other in removed:
                            await self._plane.system.put(other, None)
                    except NeuroCacheError:
                        await backoff.wait()
                        continue
                backoff.reset()
            await asyncio.sleep(POLL_INTERVAL_S)

    def _find_removed(self) -> set[str]:
        """Return the report keys of removed members, if this is the lowest live node ID."""
        members = () if self._control is None else self._control.list_members()
        if self._node not in members or self._node != min(
            self._get_leased_nodes() & {*self._reports}
        ):
            return set()
        return self._read(_REPORTS)[1].keys() - {f"{_REPORTS}{node}" for node in members}

    def _list_probe_results(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Return the sorted IDs of the peers whose public port responds, and of the failed ones."""
        if self._plane is None:
            return (), ()
        reached = self._plane.responsiveness.list_responsive(Link.PUBLIC_PORT)
        unreached = self._plane.responsiveness.list_unresponsive(Link.PUBLIC_PORT)
        return tuple(sorted(reached)), tuple(sorted(unreached))

    async def _probe_peers(self) -> None:
        while self._plane is not None:
            if not self._has_zone.is_set():
                self._plane.responsiveness.retain(Link.PUBLIC_PORT, ())
            await self._has_zone.wait()
            reports = self._reports
            live = reports.keys() & self._get_leased_nodes()
            probed = (
                node_health.choose_probed_peers(self._node, live)
                if self._is_cluster_reachable()
                else reports
            )
            others = [reports[node] for node in probed if node != self._node]
            probes = probe_peers(others, self._plane.responsiveness)
            await asyncio.gather(probes, asyncio.sleep(PROBE_INTERVAL_S))


def _describe_failure(address: Address, error: OSError) -> str:
    details = describe_bind_error(error, address, "dns.bind")
    if error.errno == errno.EADDRINUSE:  # Resolvers use only port 53, so do not suggest another.
        return f"{details.message}; stop the other program, or bind it to loopback only"
    return f"{details.message}; {details.hint}"


def _check_dns(dns: Dns) -> Iterator[Row]:
    if dns["error"]:
        yield "error", f"DNS server: {dns['error']}", "neurocache doctor"
    for node in dns["nodes"]:
        if node["state"] == "unreached":
            text = (
                f"node {node['node']} is running, but other nodes cannot connect to its public "
                "address"
            )
            yield "error", text, "neurocache doctor"
