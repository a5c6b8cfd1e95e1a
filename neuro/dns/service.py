"""A node's part in the zone: it says how it is, watches its neighbours, and answers questions.

Owns its report and its proofs among the group's secrets, and when it listens. It is
level-triggered: each turn looks at configuration and replica, and does what is missing. Answers
never wait for the group: without a majority they go on by what this node sees itself.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import logging
from dataclasses import astuple, replace
from itertools import starmap
from typing import TYPE_CHECKING, Any, Final

import msgpack

from neuro.dns.listener import NameServer
from neuro.dns.peer_probes import LOOK_S, Neighbours, find_binds, find_public_hosts
from neuro.dns.zone import node_health
from neuro.dns.zone.geo_routing import Geography, Nearness
from neuro.dns.zone.node_health import LIVE, Host, Report
from neuro.dns.zone.responder import Answers, Zone
from neuro.errors import NeuroCacheError
from neuro.listener import describe_bind_error
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.service.membership_admin import Control
    from neuro.config import Config
    from neuro.config.sections.dns import ZoneConfig
    from neuro.units import Address

TURN_S: Final = 0.25
SHOW_S: Final = 25.0
"""For all nodes to have a proof: a dead one is waited for until its lease has ended."""
TELL_S: Final = 10.0
"""For the group to learn that a node leaves: some elections. Without a majority it never does."""
_PORT_MAX: Final = 65_535
_REPORTS: Final = "dns/node/"
_PROOFS: Final = "dns/proof/"
_log = logging.getLogger("neuro.server")


def parse_report(data: bytes) -> Report | None:
    """Decode a node's report. Return None if it is malformed, so that it cannot stop the zone."""
    try:
        host, *facts = msgpack.unpackb(data, use_list=False)[:6]  # later builds may say more
        report = Report(Host(*host), *facts)
        for address in report.host.addresses:
            ipaddress.ip_address(str(address))
        numbers = report.host.node, report.port, report.proofs_revision
        is_valid = all(type(each) is int for each in numbers + report.reached + report.unreached)
    except (ValueError, TypeError, KeyError):
        return None
    return report if is_valid and 0 <= report.port <= _PORT_MAX else None


class DnsService:
    """`start`, at last `leave` and `close`. Does nothing while there is no zone."""

    def __init__(
        self,
        find_config: Callable[[], Config],
        control: Control | None,
        edge_port: int,
        is_ready: Callable[[], bool],
    ) -> None:
        self._find_config = find_config
        self._control = control
        self._plane = None if control is None else control.plane
        self._is_ready = is_ready
        config = find_config()
        self._node, self._port = config.node.id, config.edge.alt_svc_port or edge_port
        self._host: Host | None = None
        self._neighbours = Neighbours()
        self._reports: dict[int, Report] = {}
        self._verdicts: dict[int, str] = {}
        self._own_proof = b""
        self._server: NameServer | None = None
        self._near: tuple[tuple[ZoneConfig, float], Nearness] | None = None
        self._failures: list[tuple[Address, int | None]] = []  # to listen, as they were told
        self._faults = {"listen": "", "geo": ""}
        self._now_s = asyncio.get_running_loop().time
        self._named_s: float | None = None  # when it was last in answers
        self._has_zone = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Begins; a witness has no part in it."""
        if not self._find_config().cluster.witness:
            self.note_config(self._find_config())
            work = (self._answer, self._report, self._watch)
            self._tasks = [keep_running(run, f"dns {run.__name__}") for run in work]

    def note_config(self, config: Config) -> None:
        """Another configuration comes into force."""
        if config.zone.name is not None:
            self._has_zone.set()

    async def leave(self) -> None:
        """Of a node that is not ready any more: returns when resolvers have forgotten it, or
        could send their clients to nobody else. An election only makes that later."""
        has_said = False
        is_named = self._node in node_health.choose_named(self._verdicts)
        told_s = self._now_s() + TELL_S
        while self._named_s is not None:
            if is_named and self._is_believed_ready():
                self._named_s = min(self._now_s(), told_s)
            left_s = self._named_s + 2 * self._find_config().zone.ttl_ms / 1_000 - self._now_s()
            others = (verdict for node, verdict in self._verdicts.items() if node != self._node)
            if left_s <= 0 or self._is_out_of_group() or LIVE not in others:
                return
            if not has_said:
                has_said = True
                _log.info("leaving dns rotation", extra={"remaining_s": round(left_s)})
            await asyncio.sleep(TURN_S)

    async def close(self) -> None:
        """Ends. Idempotent."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._stop_listening()

    def describe(self) -> dict[str, Any] | None:
        """For the status document; None without a zone."""
        zone = self._find_config().zone
        if zone.name is None:
            return None
        nodes = [
            {
                "node": node,
                "name": f"{report.host.label}.{zone.name}",
                "addresses": list(report.host.addresses),
                "region": report.host.region or None,
                "is_server": index < zone.servers,
                "state": self._verdicts[node],
            }
            for index, (node, report) in enumerate(self._reports.items())
        ]
        return {
            "zone": zone.name,
            "is_listening": self._server is not None and bool(self._server.addresses),
            "error": "; ".join(filter(None, self._faults.values())) or None,
            "nodes": nodes,
            "queries": {} if self._server is None else dict(self._server.counts),
        }

    # ------------------------------------------------------------- proofs for an ACME server

    async def show(self, text: bytes) -> None:
        """Returns when the name server of every node that lives gives it.

        Raises:
            OSError, NeuroCacheError: some do not.
        """
        self._own_proof, revision = text, 0
        if self._plane is not None:
            await self._plane.secrets.put(f"{_PROOFS}{self._node}", text)
            revision = self._plane.secrets.find(f"{_PROOFS}{self._node}")[0]
        deadline_s = self._now_s() + SHOW_S
        while late := self._find_late(text, revision):
            if self._now_s() > deadline_s:
                nodes = ", ".join(map(str, late))
                raise TimeoutError(
                    f"node {nodes} does not serve the DNS-01 challenge record: run `neurocache "
                    "doctor` on that node"
                )
            await asyncio.sleep(TURN_S / 5)

    async def clear(self) -> None:
        """Nobody looks any more, also for that of a node which has died meanwhile."""
        self._own_proof = b""
        if self._plane is not None:
            kept = {f"{_PROOFS}{node}" for node in self._find_leased() - {self._node}}
            for name in self._plane.secrets.items(_PROOFS).keys() - kept:
                await self._plane.secrets.put(name, None)

    def _find_late(self, text: bytes, revision: int) -> list[int]:
        server = self._server
        if server is None or not server.addresses or text not in server.answers.zone.proofs:
            return [self._node]
        there = self._find_leased() - {self._node}
        return [n for n, r in self._reports.items() if n in there and r.proofs_revision < revision]

    # ------------------------------------------------------------- answering

    async def _answer(self) -> None:
        while True:
            config = self._find_config()
            if config.zone.name is None:
                self._stop_listening()
                self._reports, self._verdicts = {}, {}
                self._has_zone.clear()
                await self._has_zone.wait()
            # Before, it would name itself alone, and resolvers do better with another server.
            elif self._server is not None or self._hears_group() or self._is_ready():
                try:
                    await self._turn(config, config.zone.name)
                except OSError as error:
                    text = f"cannot detect this host's IP address ({error}): set `dns.addresses`"
                    self._note_fault("listen", text)
            await asyncio.sleep(TURN_S)

    async def _turn(self, config: Config, name: str) -> None:
        if self._host is None:
            self._host = Host(self._node, config.node.region or "", await find_public_hosts(config))
        nearness = await self._find_nearness(config)
        proofs_revision, proofs = self._read(_PROOFS)
        serial, reports = self._read_reports()
        # A failed member misses purges until a restart: name it only if no other node is live.
        has_failed = self._control is not None and self._control.ended.done()
        is_ready = self._is_ready() and not has_failed
        own = Report(self._host, self._port, is_ready, *self._neighbours.list_reached())
        reports[self._node] = replace(own, proofs_revision=proofs_revision)
        reports, is_current = dict(sorted(reports.items())), self._hears_group()
        self._reports = reports
        if is_current:
            self._verdicts = node_health.judge(reports, self._find_leased())
        else:
            self._verdicts = node_health.judge_alone(reports, self._node, self._verdicts)
        named = node_health.choose_named(self._verdicts)
        if self._node in named:
            self._named_s = self._now_s()
        zone = Zone(
            name=name,
            ttl_s=config.zone.ttl_ms // 1_000,
            address_count=config.zone.addresses,
            serial=serial or 1,
            servers=tuple(report.host for report in reports.values()),
            server_count=config.zone.servers,
            named=tuple(reports[node].host for node in named),
            own=self._host,
            proofs=tuple(sorted({*proofs.values(), self._own_proof} - {b""})),
            is_current=is_current,
        )
        self._serve(config, zone, nearness)

    def _serve(self, config: Config, zone: Zone, nearness: Nearness) -> None:
        if self._server is None:
            self._server = NameServer(
                Answers(zone, nearness.find_region), config.dns.responses_per_s
            )
        server, before = self._server, self._server.answers
        if before.zone.named != zone.named:
            _log.info("dns rotation changed", extra={"nodes": self._verdicts})
        if (before.zone, before.find_region) != (zone, nearness.find_region):
            server.answers = Answers(zone, nearness.find_region)
        if self._faults["listen"] or not server.addresses:
            self._listen(server, find_binds(config, zone.own.addresses))

    def _listen(self, server: NameServer, addresses: list[Address]) -> None:
        """Wherever it can by now."""
        failed: dict[Address, OSError] = {}
        for address in (each for each in addresses if each not in server.addresses):
            try:
                server.listen(address)
            except OSError as error:
                failed[address] = error
            else:
                told = {"zone": server.answers.zone.name, "address": str(address)}
                _log.info("dns server listening", extra=told)
        failures = [(address, error.errno) for address, error in failed.items()]
        if failures != self._failures or not failed:  # who has a port takes long to find
            self._failures = failures
            self._note_fault("listen", "; ".join(starmap(_describe_failure, failed.items())))

    def _stop_listening(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None

    async def _find_nearness(self, config: Config) -> Nearness:
        file, zone, changed_s = config.dns.geo_file, config.zone, 0.0
        with contextlib.suppress(OSError):  # told below
            changed_s = file.stat().st_ctime if file is not None else 0.0  # of its rights too
        if self._near is None or self._near[0] != (zone, changed_s):
            geography, fault = None, ""
            try:
                if file is not None:
                    geography = Geography(await asyncio.to_thread(file.read_bytes))
                elif zone.countries or zone.continents:
                    fault = (
                        "routing by country or continent requires a GeoIP database: set "
                        "`dns.geo_file`"
                    )
            except OSError as error:
                fault = f"cannot read `{file}`: {error.strerror}"
            except ValueError:
                fault = (
                    f"invalid `dns.geo_file` `{file}`: expected an uncompressed MaxMind DB "
                    "(.mmdb) with country data"
                )
            self._note_fault("geo", fault)
            places = dict(zone.countries), dict(zone.continents)
            self._near = (zone, changed_s), Nearness(zone.networks, *places, geography)
        return self._near[1]

    def _note_fault(self, kind: str, text: str) -> None:
        if text and text != self._faults[kind]:
            _log.error("dns server error", extra={"reason": text})
        self._faults[kind] = text

    # ------------------------------------------------------------- the group

    def _hears_group(self) -> bool:
        control = self._control
        return control is None or not (control.find_faults() or control.ended.done())

    def _is_out_of_group(self) -> bool:
        """For good: what it knows of the others will never be true again."""
        control = self._control
        return control is None or control.ended.done() or "store_removed" in control.find_faults()

    def _is_believed_ready(self) -> bool:
        """By the others, who go by its last report that the group has taken."""
        report = self._read_reports()[1].get(self._node)
        return report is not None and report.is_ready

    def _find_leased(self) -> set[int]:
        """A node alone has no lease, and needs none."""
        return {self._node, *(node.id for node in (self._plane.nodes() if self._plane else ()))}

    def _read(self, prefix: str) -> tuple[int, dict[str, bytes]]:
        """The values under a prefix, behind the revision of the newest."""
        found = {} if self._plane is None else self._plane.secrets.find_all(prefix)
        newest = max((revision for revision, _ in found.values()), default=0)
        return newest, {name: value for name, (_, value) in found.items()}

    def _read_reports(self) -> tuple[int, dict[int, Report]]:
        """Of members; the log index of the newest is the same on all nodes, and so the serial."""
        serial, values = self._read(_REPORTS)
        members = () if self._control is None else self._control.list_members()
        reports = {}
        for value in values.values():
            if (report := parse_report(value)) is not None and report.host.node in members:
                reports[report.host.node] = report
        return serial, reports

    async def _report(self) -> None:
        name = f"{_REPORTS}{self._node}"
        while self._plane is not None:
            await self._has_zone.wait()
            if (own := self._reports.get(self._node)) is not None and self._hears_group():
                value = msgpack.packb(astuple(own))
                removed = self._find_removed()
                if removed or self._plane.secrets.find(name)[1] != value:
                    with contextlib.suppress(NeuroCacheError):  # the next turn tries again
                        # Its own first: the newest report is the serial, which must not go back.
                        await self._plane.secrets.put(name, value)
                        for other in removed:
                            await self._plane.secrets.put(other, None)
            await asyncio.sleep(TURN_S)

    def _find_removed(self) -> set[str]:
        """Reports of nodes that are no members any more, for the first node that lives."""
        members = () if self._control is None else self._control.list_members()
        if self._node not in members or self._node != min(self._find_leased() & {*self._reports}):
            return set()
        return self._read(_REPORTS)[1].keys() - {f"{_REPORTS}{node}" for node in members}

    async def _watch(self) -> None:
        while self._plane is not None:
            await self._has_zone.wait()
            reports = self._reports
            there = reports.keys() & self._find_leased()
            watched = (
                node_health.choose_watched(self._node, there) if self._hears_group() else reports
            )
            others = [reports[node] for node in watched if node != self._node]
            await asyncio.gather(self._neighbours.look(others), asyncio.sleep(LOOK_S))


def _describe_failure(address: Address, error: OSError) -> str:
    told = describe_bind_error(error, address, "--dns-bind")
    if error.errno == errno.EADDRINUSE:  # resolvers ask at no other port
        return f"{told.message}; stop the other program, or bind it to loopback only"
    return f"{told.message}; {told.hint}"
