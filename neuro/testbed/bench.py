"""Benchmark of a local cluster: target selection, cache warm-up and pass/fail thresholds."""

from __future__ import annotations

import http.client
import operator
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import UnitError
from neuro.testbed.errors import LocalClusterError
from neuro.testbed.http_client import HOST, TIMEOUT_S, fetch_until_hit
from neuro.testbed.load.generator import LoadReport, run_load
from neuro.testbed.load.workload import HOST_HEADER, Workload, make_trace, make_workload, read_trace

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from neuro.testbed.cluster import LocalCluster
    from neuro.testbed.load.generator import Progress

CONNECTIONS_PER_NODE: Final = 32
_RULE: Final = re.compile(r"([a-z0-9_.]+)\s*(<=|>=|<|>|=)\s*([0-9]+(?:\.[0-9]+)?)\s*(us|ms|s|%)?")
_COMPARE: Final[dict[str, Callable[[float, float], bool]]] = {
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, "=": operator.eq,
}  # fmt: skip
_LATENCIES: Final = ("p50", "p90", "p99", "p99.9", "p99.99", "max", "mean")
_OTHERS: Final = ("rate", "errors", "hit_ratio")
_MS: Final = {"us": 0.001, "ms": 1.0, "s": 1_000.0}


class Bench:
    """A benchmark that runs one workload against one local cluster."""

    def __init__(
        self, cluster: LocalCluster, name: str, file: Path | None = None, *, seed: int = 1
    ) -> None:
        """Build the requests of the workload `name`, or of the trace `file` if one is given.

        Raises:
            LocalClusterError: The trace is unreadable, or the cluster cannot run this workload.
        """
        has_demo_origin = cluster.state.origin_port > 0
        self._cluster = cluster
        self.workload: Workload = (
            make_workload(name, seed=seed, has_demo_origin=has_demo_origin)
            if file is None
            else make_trace(read_trace(file), file.name, has_demo_origin=has_demo_origin)
        )

    def run(
        self,
        *,
        duration_s: float,
        warm_s: float = 1.0,
        rate_per_s: float = 0.0,
        connections: int = 0,
        workers: int = 1,
        on_progress: Progress = lambda *_: None,
    ) -> LoadReport:
        """Warm the caches and run the benchmark.

        Args:
            duration_s: Length of the measurement.
            warm_s: Initial period that is excluded from the results. Ignored for traces.
            rate_per_s: Request rate over all workers; 0 sends as fast as possible.
            connections: Total number of connections; 0 uses `CONNECTIONS_PER_NODE` per node.
            workers: Number of load generator processes.
            on_progress: Called with the numbers of responses and failures so far.

        Raises:
            LocalClusterError: No node is able to serve the workload.
        """
        workload = self.workload
        targets = self._select_targets()
        connections = connections or CONNECTIONS_PER_NODE * len(targets)
        self._warm(targets)
        return run_load(
            workload,
            targets,
            duration_s=duration_s,
            connections=connections,
            workers=workers,
            rate_per_s=rate_per_s,
            # A trace is replayed only once, so a warm-up would drop requests from the results.
            warm_s=warm_s if workload.is_looping else 0.0,
            on_progress=on_progress,
        )

    def _select_targets(self) -> list[tuple[int, int]]:
        """Return (node ID, port) of every running edge, or of the leader for a KV workload."""
        nodes = self._cluster.state.nodes
        if not self.workload.is_kv:
            return [(node.id, node.edge) for node in nodes if node.process.is_running()]
        leader = self._cluster.find_leader()
        if not leader:
            raise LocalClusterError(
                "cannot benchmark writes: the cluster has no leader", hint="neurocache test status"
            )
        if self._cluster.state.transport == "quic":
            raise LocalClusterError(
                "the load generator does not support TLS, which this cluster's KV ports require",
                hint="to benchmark the KV store, start a cluster with `--transport tcp`",
            )
        return [(leader, self._cluster.state.find_node(leader).client)]

    def _warm(self, targets: list[tuple[int, int]]) -> None:
        """Load the workload's hot objects into every node."""
        try:
            for _, port in targets:
                for path in self.workload.warm_paths:
                    fetch_until_hit(port, path, headers={"Host": HOST_HEADER})
        except (OSError, http.client.HTTPException) as error:
            raise LocalClusterError(
                f"a node at {HOST} did not respond within {TIMEOUT_S:.0f} s: {error}",
                hint="neurocache test status",
            ) from error


# -- Pass/fail thresholds, such as `p99<5ms`, `rate>10000`, `errors=0` and `hit_ratio>=0.9`.


@dataclass(frozen=True)
class TargetResult:
    """The result of checking one threshold: its text, the measured value and whether it passed."""

    rule: str
    found: str
    passed: bool


@dataclass(frozen=True)
class Target:
    """A pass/fail threshold on one benchmark metric. Latencies are in milliseconds."""

    text: str
    name: str
    operator_text: str
    threshold: float

    def evaluate(self, total: dict[str, Any]) -> TargetResult:
        """Check this threshold against `total`, the aggregate results of all nodes."""
        is_latency = self.name in _LATENCIES
        value = total["latency_ms"][self.name] if is_latency else total[self.name]
        if value is None or (is_latency and not total["requests"]):
            return TargetResult(self.text, "no responses received", passed=False)
        found = f"{value:g} ms" if is_latency else f"{value:g}"
        return TargetResult(
            self.text, found, _COMPARE[self.operator_text](float(value), self.threshold)
        )


def parse_target(text: str) -> Target:
    """Parse a threshold expression such as `p99<5ms`.

    Raises:
        UnitError: The expression is malformed or has the wrong unit.
    """
    match = _RULE.fullmatch(text.strip())
    names = ", ".join((*_LATENCIES, *_OTHERS))
    if match is None or match[1] not in (*_LATENCIES, *_OTHERS):
        raise UnitError(
            f"invalid target `{text}`: expected a name ({names}), one of < <= > >= =, and a "
            "value, such as `p99<5ms` or `rate>10000`",
            text=text,
        )
    name, operator_text, number, unit = match.groups()
    if (name in _LATENCIES) != (unit in _MS) or (unit == "%" and name != "hit_ratio"):
        need = (
            "a latency requires the unit `us`, `ms` or `s`; of the others, only `hit_ratio` "
            "takes a unit (`%`)"
        )
        raise UnitError(f"invalid target `{text}`: {need}", text=text)
    threshold = float(number) * _MS.get(unit or "", 1.0) / (100 if unit == "%" else 1)
    return Target(text, name, operator_text, threshold)
