"""Metrics of a group, made from status documents: its store or etcd, shared content, purges.

Owns names, help texts and labels. Labels are member ids and fixed words.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.registry import Collector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from prometheus_client.metrics_core import Metric

ROLES = ("follower", "pre_candidate", "candidate", "leader")
ALARMS = ("nospace", "corrupt")
_US_PER_S = 1_000_000

# (path in the document, metric, help)
_GAUGES = (
    (("term",), "term", "Current Raft term"),
    (("leader",), "leader", "Node ID of the Raft leader; 0 if none is known"),
    (("last_index",), "last_index", "Index of the last entry in the Raft log"),
    (("commit_index",), "commit_index", "Raft commit index"),
    (("applied_index",), "applied_index", "Index of the last entry applied to the state machine"),
    (("first_index",), "first_index", "Index of the first entry that has not been compacted"),
    (("revision",), "revision", "Current revision of the KV store"),
    (("keys",), "keys", "Keys in the KV store"),
    (("bytes",), "bytes", "Accounted size of the keys and values in the KV store"),
    (("leases",), "leases", "Active leases in the KV store"),
    (("sessions",), "sessions", "Client sessions of the KV store"),
    (("snapshot", "index"), "snapshot_index", "Log index of the latest snapshot"),
    (("snapshot", "bytes"), "snapshot_bytes", "Size of the latest snapshot"),
    (("disk", "free_bytes"), "disk_free_bytes", "Free space on the disk of the write-ahead log"),
    (("disk", "wal_bytes"), "wal_bytes", "Size of the write-ahead log"),
    (("disk", "segments"), "wal_segments", "Segment files of the write-ahead log"),
    (("queues", "commands"), "commands_pending", "KV commands waiting for their result"),
    (
        ("queues", "command_bytes"),
        "commands_pending_bytes",
        "Size of the KV commands waiting for their result",
    ),
    (("queues", "uncommitted"), "entries_uncommitted", "Log entries that are not committed yet"),
    (
        ("queues", "unapplied"),
        "entries_unapplied",
        "Committed log entries that are not applied yet",
    ),
    (("queues", "clients"), "client_connections", "Open connections to the KV client port"),
)
_COUNTERS = (
    ("commands", "commands", "KV commands received from clients of this member"),
    ("reads", "reads", "Linearizable reads requested from this member"),
    ("leader_changes", "leader_changes", "Leader changes seen by this member"),
    ("restores", "restores", "Snapshots installed from the leader"),
    ("messages_sent", "messages_sent", "Raft messages sent to peers"),
    (
        "messages_lost",
        "messages_lost",
        "Raft messages dropped because a peer's queue was full or its connection failed",
    ),
    ("channels_refused", "channels_rejected", "Raft connections from peers that were rejected"),
)
_PEER_GAUGES = (
    (
        "lag",
        "peer_lag_entries",
        "Log entries that the peer is missing; reported by the leader only",
    ),
    (
        "silent_s",
        "peer_silent_seconds",
        "Time since the last message from the peer; reported by the leader only",
    ),
    ("queue_messages", "peer_queue_messages", "Raft messages queued for the peer"),
    ("queue_bytes", "peer_queue_bytes", "Bytes queued for the peer"),
)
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
    yield _gauge("ready", "1 if this member is serving KV clients", stats["ready"])
    has_ended = "store_ended" in stats["reasons"]
    yield _gauge("ended", "1 if the Raft member has failed and the node needs a restart", has_ended)
    yield _gauge("votes", "1 if this member may vote in elections", stats["votes"])
    for path, name, text in _GAUGES:
        value: Any = stats
        for key in path:
            value = value[key]
        yield _gauge(name, text, value)
    if stats["snapshot"]["age_s"] is not None:
        age_s = stats["snapshot"]["age_s"]
        yield _gauge("snapshot_age_seconds", "Time since the latest snapshot was taken", age_s)
    counts = stats["counts"]
    for key, name, text in _COUNTERS:
        yield CounterMetricFamily(f"neurocache_store_{name}", text, value=counts[key])
    transfers = CounterMetricFamily(
        "neurocache_store_snapshot_transfers", "Snapshots sent to peers", labels=["result"]
    )
    for result in ("delivered", "failed"):
        transfers.add_metric([result], counts[f"snapshots_{result}"])
    yield transfers
    yield _alarms(stats)
    yield from _peers(stats)
    yield _syncs(stats)


def _gauge(name: str, text: str, value: float) -> GaugeMetricFamily:
    return GaugeMetricFamily(f"neurocache_store_{name}", text, value=float(value))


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


def _peers(stats: Mapping[str, Any]) -> Iterator[Metric]:
    for key, name, text in _PEER_GAUGES:
        family = GaugeMetricFamily(f"neurocache_store_{name}", text, labels=["peer"])
        for member in stats["members"]:
            if member["node"] != stats["node"] and member[key] is not None:
                family.add_metric([str(member["node"])], member[key])
        yield family


def _syncs(stats: Mapping[str, Any]) -> HistogramMetricFamily:
    counts = stats["sync_us_counts"]
    running, buckets = 0, []
    for index, count in enumerate(counts):
        running += count
        bound = str(2**index / _US_PER_S) if index < len(counts) - 1 else "+Inf"
        buckets.append((bound, float(running)))
    family = HistogramMetricFamily(
        "neurocache_store_sync_duration_seconds",
        "Duration of an fsync of the write-ahead log",
        labels=(),
    )
    family.add_metric((), buckets, stats["sync_us_sum"] / _US_PER_S)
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
