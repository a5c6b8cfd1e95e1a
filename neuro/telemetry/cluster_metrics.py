"""Metrics of a group, made from status documents: its store or etcd, shared content, purges.

Owns names, help texts and labels. Labels are member ids and fixed words.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

from neuro.telemetry.kv_schema import (
    Member,
    Store,
    StoreCounts,
    StoreDisk,
    StoreQueues,
    StoreSnapshot,
)
from neuro.telemetry.metric_families import gauge, histogram, power_buckets
from neuro.telemetry.stat_fields import export_labeled_stats, export_stats

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from prometheus_client.metrics_core import Metric

ROLES = ("follower", "pre_candidate", "candidate", "leader")
ALARMS = ("nospace", "corrupt")
_US_PER_S = 1_000_000

_ETCD_GAUGES: Final = (
    ("following", "1 while the node's etcd watch is receiving updates"),
    ("revision", "Last etcd revision that the node has applied"),
    ("log_bytes", "Approximate size of the cluster's log in etcd since the last state snapshot"),
)
_ETCD_COUNTERS: Final = (
    ("requests", "Requests sent to etcd"),
    ("failures", "etcd requests that got no response or reached an unavailable member"),
    ("restores", "Times the node loaded the complete state from etcd"),
    ("states_stored", "State snapshots that this node wrote to etcd"),
)
ANSWERS = ("entry", "plain", "miss", "failed", "wrong", "skipped")
GIVEN = ("entry", "plain", "miss")
_PURGE_GAUGES: Final = (
    (
        "catchup_active",
        "1 while purges may have been missed, so objects from before the restart are not served",
    ),
    ("lag", "Cluster purges known to this node and not yet applied"),
)


def store_metrics(stats: Mapping[str, Any]) -> Iterator[Metric]:
    """Families of one member."""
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
    for result in ("delivered", "failed"):
        transfers.add_metric([result], counts[f"snapshots_{result}"])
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
    for word in known:
        family.add_metric([word], float(word == current))
    return family


def _alarms(stats: Mapping[str, Any]) -> GaugeMetricFamily:
    """Every alarm of every member, so that one that is off is seen as well."""
    family = GaugeMetricFamily(
        "neurocache_store_alarm", "1 while the member has this alarm", labels=["peer", "kind"]
    )
    raised = {(alarm["node"], alarm["kind"]) for alarm in stats["alarms"]}
    for member in stats["members"]:
        for kind in ALARMS:
            is_raised = (member["node"], kind) in raised
            family.add_metric([str(member["node"]), kind], float(is_raised))
    return family


# -- Metrics of etcd as control plane: how a node gets on with it. There are none on a node of our
# own Raft.


class EtcdCollector(Collector):
    """Reads the figures at a scrape.

    Args:
        find_stats: Gives `control_plane` of the status document; None where it is not etcd.
    """

    def __init__(self, find_stats: Callable[[], Mapping[str, Any] | None]) -> None:
        self._find_stats = find_stats

    def describe(self) -> Iterable[Metric]:
        """Nothing: names are known at a scrape only, and nobody else registers here."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """All families, or none."""
        stats = self._find_stats()
        if stats is None:
            return
        for key, text in _ETCD_GAUGES:
            yield GaugeMetricFamily(f"neurocache_etcd_{key}", text, value=float(stats[key]))
        for key, text in _ETCD_COUNTERS:
            yield CounterMetricFamily(f"neurocache_etcd_{key}", text, value=stats[key])


# -- Metrics of content between nodes: what this node asked others for, and what it gave them.
# Labels are fixed words.


def peer_metrics(stats: Mapping[str, Mapping[str, int]]) -> Iterator[Metric]:
    """Families of one node; `stats` is what neuro.peers.service gives."""
    asked, given = stats["asked"], stats["given"]
    family = CounterMetricFamily(
        "neurocache_peer_requests_sent",
        "Requests to peers by result: `entry` (a cached object), `plain` (an ordinary "
        "HTTP response), `miss`, `failed`, `wrong` (failed verification) or `skipped` "
        "(not sent after recent failures)",
        labels=["result"],
    )
    for answer in ANSWERS:
        family.add_metric([answer], asked[answer])
    yield family
    family = CounterMetricFamily(
        "neurocache_peer_requests_received",
        "Requests from peers by result: `entry` (a cached object), `plain` (an ordinary "
        "HTTP response) or `miss`",
        labels=["result"],
    )
    for answer in GIVEN:
        family.add_metric([answer], given[answer])
    yield family
    yield CounterMetricFamily(
        "neurocache_peer_received_bytes",
        "Body bytes of cached objects received from peers, as announced by them",
        value=asked["entry_bytes"],
    )
    yield CounterMetricFamily(
        "neurocache_peer_sent_bytes",
        "Body bytes of cached objects sent to peers",
        value=given["entry_bytes"],
    )
    yield GaugeMetricFamily(
        "neurocache_peer_connections",
        "Open connections from peers to the content port",
        value=given["connections"],
    )


# -- Metrics of a group's purges: how far this node is in them. There are none on a node without a
# group.


class PurgeView(Protocol):
    """What is asked of a node's part in the shared cache."""

    def purge_stats(self) -> Mapping[str, int]: ...


class PurgeCollector(Collector):
    """Reads the figures at a scrape; `find_view` gives None where nothing is shared."""

    def __init__(self, find_view: Callable[[], PurgeView | None]) -> None:
        self._find_view = find_view

    def describe(self) -> Iterable[Metric]:
        """Nothing: names are known at a scrape only, and nobody else registers here."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """All families, or none."""
        view = self._find_view()
        if view is None:
            return
        stats = view.purge_stats()
        for key, text in _PURGE_GAUGES:
            yield GaugeMetricFamily(f"neurocache_purge_{key}", text, value=stats[key])
