"""Prometheus metrics of the cluster: the KV store or etcd, peer requests and purges.

They are built from the status documents. Labels are member IDs and fixed values.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from neuro.telemetry.metric_families import gauge, histogram, power_buckets
from neuro.telemetry.schemas.kv_stats import (
    Member,
    Store,
    StoreCounts,
    StoreDisk,
    StoreQueues,
    StoreSnapshot,
)
from neuro.telemetry.schemas.member_health import STATES, MemberHealth
from neuro.telemetry.stat_declarations import export_labeled_stats, export_stats

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from prometheus_client.metrics_core import Metric

    from neuro.telemetry.schemas.kv_stats import StoreStats
    from neuro.telemetry.schemas.status import ControlPlane

ROLES = ("follower", "pre_candidate", "candidate", "leader")
ALARMS = ("nospace", "corrupt")
_US_PER_S = 1_000_000

_ETCD_GAUGES: Final = (
    ("following", "1 while the node's etcd watch is receiving updates"),
    (
        "writable",
        "0 while etcd rejects the node's writes, for example because it is over its quota",
    ),
    ("revision", "Last etcd revision that the node has applied"),
    ("log_bytes", "Approximate size of the cluster's log in etcd since the last state snapshot"),
)
_ETCD_COUNTERS: Final = (
    ("requests", "Requests sent to etcd"),
    ("failures", "etcd requests that got no response or reached an unavailable member"),
    ("restores", "Times the node loaded the complete state from etcd"),
    ("states_stored", "State snapshots that this node wrote to etcd"),
)
SENT_RESULTS = ("entry", "plain", "miss", "failed", "wrong", "skipped")
RECEIVED_RESULTS = ("entry", "plain", "miss")
_PURGE_GAUGES: Final = (
    (
        "catchup_active",
        "1 while purges may have been missed, so objects from before the restart are not served",
    ),
    ("lag", "Cluster purges known to this node and not yet applied"),
    ("revalidating", "1 while objects are revalidated because the node may be missing purges"),
)


def store_metrics(stats: StoreStats) -> Iterator[Metric]:
    """Yield the Prometheus metrics of this node's KV store member, given its status document."""
    yield _state(
        "role",
        "1 for the current Raft role of this member, 0 for the other roles",
        stats["role"],
        ROLES,
    )
    has_ended = "store_ended" in stats["reasons"]
    yield gauge(
        "store_ended", "1 if the Raft member has failed and the node needs a restart", has_ended
    )
    counts = stats["counts"]
    yield from export_stats(Store, stats)
    yield from export_stats(StoreSnapshot, stats["snapshot"])
    yield from export_stats(StoreDisk, stats["disk"])
    yield from export_stats(StoreQueues, stats["queues"])
    yield from export_stats(StoreCounts, counts)
    transfers = CounterMetricFamily(
        "neurocache_store_snapshot_transfers", "Snapshots sent to peers", labels=["result"]
    )
    transfers.add_metric(["delivered"], counts["snapshots_delivered"])
    transfers.add_metric(["failed"], counts["snapshots_failed"])
    yield transfers
    yield _alarms(stats)
    peers = {str(row["node"]): row for row in stats["members"] if row["node"] != stats["node"]}
    yield from export_labeled_stats(Member, "peer", peers)
    yield histogram(
        "store_sync_duration_seconds",
        "Duration of an fsync of the write-ahead log",
        [((), *power_buckets(stats["sync_us_counts"]), stats["sync_us_sum"] / _US_PER_S)],
        labels=(),
    )


def _state(name: str, text: str, current: str, known: tuple[str, ...]) -> GaugeMetricFamily:
    family = GaugeMetricFamily(f"neurocache_store_{name}", text, labels=[name])
    for value in known:
        family.add_metric([value], float(value == current))
    return family


def _alarms(stats: Store) -> GaugeMetricFamily:
    """Build a gauge for every alarm of every member, so that inactive alarms are reported as 0."""
    family = GaugeMetricFamily(
        "neurocache_store_alarm", "1 while the member has this alarm", labels=["peer", "kind"]
    )
    raised = {(alarm["node"], alarm["kind"]) for alarm in stats["alarms"]}
    for member in stats["members"]:
        for kind in ALARMS:
            is_raised = (member["node"], kind) in raised
            family.add_metric([str(member["node"]), kind], float(is_raised))
    return family


# -- Metrics of the etcd client. Absent on a node that uses the built-in Raft.


class EtcdCollector(Collector):
    """Prometheus collector for the node's etcd client.

    Args:
        get_stats: Returns `control_plane` of the status document, or None if etcd is not used.
    """

    def __init__(self, get_stats: Callable[[], ControlPlane | None]) -> None:
        self._get_stats = get_stats

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions, so that the registry does not collect at registration."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield the etcd client's metrics, or nothing if the node does not use etcd."""
        stats = self._get_stats()
        if stats is None:
            return
        values = {key: value for key, value in stats.items() if isinstance(value, int)}
        for key, text in _ETCD_GAUGES:
            yield GaugeMetricFamily(f"neurocache_etcd_{key}", text, value=float(values[key]))
        for key, text in _ETCD_COUNTERS:
            yield CounterMetricFamily(f"neurocache_etcd_{key}", text, value=values[key])


# -- Metrics of the requests sent to and received from peers.


def peer_metrics(stats: Mapping[str, Mapping[str, int]]) -> Iterator[Metric]:
    """Yield the Prometheus metrics of peer requests, given the stats of `neuro.peers.service`."""
    sent, received = stats["sent"], stats["received"]
    family = CounterMetricFamily(
        "neurocache_peer_requests_sent",
        "Requests to peers by result: `entry` (a cached object), `plain` (an ordinary "
        "HTTP response), `miss`, `failed`, `wrong` (failed verification) or `skipped` "
        "(not sent after recent failures)",
        labels=["result"],
    )
    for result in SENT_RESULTS:
        family.add_metric([result], sent[result])
    yield family
    family = CounterMetricFamily(
        "neurocache_peer_requests_received",
        "Requests from peers by result: `entry` (a cached object), `plain` (an ordinary "
        "HTTP response) or `miss`",
        labels=["result"],
    )
    for result in RECEIVED_RESULTS:
        family.add_metric([result], received[result])
    yield family
    yield CounterMetricFamily(
        "neurocache_peer_received_bytes",
        "Body bytes of cached objects received from peers, as announced by them",
        value=sent["entry_bytes"],
    )
    yield CounterMetricFamily(
        "neurocache_peer_sent_bytes",
        "Body bytes of cached objects sent to peers",
        value=received["entry_bytes"],
    )
    yield GaugeMetricFamily(
        "neurocache_peer_connections",
        "Open connections from peers to the content port",
        value=received["connections"],
    )


# -- Metrics of this node's progress in applying cluster purges. Absent on a standalone node.


class PurgeView(Protocol):
    """The source of a node's cluster purge statistics."""

    def purge_stats(self) -> Mapping[str, int]: ...


class PurgeCollector(Collector):
    """Prometheus collector for purge lag and catch-up. `get_view` returns None if standalone."""

    def __init__(self, get_view: Callable[[], PurgeView | None]) -> None:
        self._get_view = get_view

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions, so that the registry does not collect at registration."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield the purge lag and catch-up gauges, or nothing on a standalone node."""
        view = self._get_view()
        if view is None:
            return
        stats = view.purge_stats()
        for key, text in _PURGE_GAUGES:
            yield GaugeMetricFamily(f"neurocache_purge_{key}", text, value=stats[key])


class MemberCollector(Collector):
    """Prometheus collector for the health of all members, as seen by this node."""

    def __init__(self, list_members: Callable[[], Sequence[MemberHealth]]) -> None:
        self._list_members = list_members

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions, so that the registry does not collect at registration."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield the state, description and last contact of each member."""
        members = {str(row["node"]): row for row in self._list_members()}
        states = GaugeMetricFamily(
            "neurocache_member_state",
            f"1 for the current state of the member, 0 for the others: {', '.join(STATES)}",
            labels=["member", "state"],
        )
        info = GaugeMetricFamily(
            "neurocache_member_info",
            "Always 1; the labels describe the member",
            labels=["member", "region", "version"],
        )
        for member, row in members.items():
            info.add_metric([member, row["region"] or "", row["version"] or ""], 1)
            for state in STATES:
                states.add_metric([member, state], row["state"] == state)
        yield states
        yield info
        yield from export_labeled_stats(MemberHealth, "member", members)
