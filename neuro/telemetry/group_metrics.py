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
    (("term",), "term", "Current term"),
    (("leader",), "leader", "Node that leads, 0 when none is known"),
    (("last_index",), "last_index", "Last log index held"),
    (("commit_index",), "commit_index", "Last log index known to be committed"),
    (("applied_index",), "applied_index", "Last log index applied to the state"),
    (("first_index",), "first_index", "First log index that is not compacted away"),
    (("revision",), "revision", "Revision of the key space"),
    (("keys",), "keys", "Keys"),
    (("bytes",), "bytes", "Bytes that keys and values count for"),
    (("leases",), "leases", "Leases"),
    (("sessions",), "sessions", "Client sessions"),
    (("snapshot", "index"), "snapshot_index", "Log index of the latest snapshot"),
    (("snapshot", "bytes"), "snapshot_bytes", "Size of the latest snapshot"),
    (("disk", "free_bytes"), "disk_free_bytes", "Room left where the log is"),
    (("disk", "wal_bytes"), "wal_bytes", "Size of the log's segments"),
    (("disk", "segments"), "wal_segments", "Segments of the log"),
    (("queues", "commands"), "commands_pending", "Commands that wait for their result"),
    (("queues", "command_bytes"), "commands_pending_bytes", "Bytes of those commands"),
    (("queues", "uncommitted"), "entries_uncommitted", "Entries held and not committed"),
    (("queues", "unapplied"), "entries_unapplied", "Entries committed and not applied"),
    (("queues", "clients"), "client_connections", "Connections to the client port"),
)
_COUNTERS = (
    ("commands", "commands", "Commands taken from clients of this member"),
    ("reads", "reads", "Linearizable reads asked of this member"),
    ("leader_changes", "leader_changes", "Times another leader was learnt"),
    ("restores", "restores", "Snapshots of a leader that replaced the state"),
    ("messages_sent", "messages_sent", "Messages to peers"),
    ("messages_lost", "messages_lost", "Messages dropped because a peer's queue or link failed"),
    ("channels_refused", "channels_rejected", "Connections of peers that were refused"),
)
_PEER_GAUGES = (
    ("lag", "peer_lag_entries", "Entries the peer does not hold yet, on the leader"),
    ("silent_s", "peer_silent_seconds", "Time since the peer was last heard, on the leader"),
    ("queue_messages", "peer_queue_messages", "Messages that wait for the link to the peer"),
    ("queue_bytes", "peer_queue_bytes", "Bytes that wait for the link to the peer"),
)
_ETCD_GAUGES: Final = (
    ("following", "Whether the node hears what others write"),
    ("revision", "Revision of etcd up to which the node knows everything"),
    ("log_bytes", "About what the group's log takes in etcd since its state was stored"),
)
_ETCD_COUNTERS: Final = (
    ("requests", "Requests to etcd"),
    ("failures", "Answers that did not come, or came from a member that cannot serve"),
    ("restores", "Times the whole state was read"),
    ("states_stored", "Times this node has stored the state for the group"),
)
ANSWERS = ("entry", "plain", "miss", "failed", "wrong", "skipped")
GIVEN = ("entry", "plain", "miss")
_PURGE_GAUGES: Final = (
    (
        "catchup_active",
        "1 while purges may be missing, so that nothing of before the start is served",
    ),
    ("lag", "Purges of the group that are known here and not in force yet"),
)


def store_metrics(stats: Mapping[str, Any]) -> Iterator[Metric]:
    """Families of one member."""
    yield _state("role", "Role of this member: 1 for the one it has", stats["role"], ROLES)
    yield _gauge("ready", "Whether the member serves clients now", stats["ready"])
    has_ended = "store_ended" in stats["reasons"]
    yield _gauge("ended", "1 if the Raft member has failed and the node needs a restart", has_ended)
    yield _gauge("votes", "Whether the member may take part in elections", stats["votes"])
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
        "neurocache_store_sync_duration_seconds", "How long a sync of the log took", labels=()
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
    """Families of one node; `stats` is what neuro.edge.peer.content gives."""
    asked, given = stats["asked"], stats["given"]
    family = CounterMetricFamily(
        "neurocache_peer_requests_sent",
        "Questions to other nodes by what came of them; `skipped`: not asked after failures",
        labels=["result"],
    )
    for answer in ANSWERS:
        family.add_metric([answer], asked[answer])
    yield family
    family = CounterMetricFamily(
        "neurocache_peer_requests_received",
        "Questions of other nodes by what they were given",
        labels=["result"],
    )
    for answer in GIVEN:
        family.add_metric([answer], given[answer])
    yield family
    yield CounterMetricFamily(
        "neurocache_peer_received_bytes",
        "Body bytes of objects that other nodes announced as an entry",
        value=asked["entry_bytes"],
    )
    yield CounterMetricFamily(
        "neurocache_peer_sent_bytes",
        "Body bytes of objects given to other nodes",
        value=given["entry_bytes"],
    )
    yield GaugeMetricFamily(
        "neurocache_peer_connections",
        "Connections of other nodes to the content port",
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
