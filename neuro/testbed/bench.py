"""A measurement of a local cluster: what is asked, of whom, and what must be there before.

Owns choosing targets, warming up, and what a result must reach. Never prints.
"""

from __future__ import annotations

import http.client
import operator
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import UnitError
from neuro.framing import FrameEncoder
from neuro.testbed.errors import LocalClusterError
from neuro.testbed.http_client import HOST, TIMEOUT_S, fetch_until_hit
from neuro.testbed.load.generator import LoadReport, measure_max_rate, run_load
from neuro.testbed.load.traces import read_trace
from neuro.testbed.load.workload import HOST_HEADER, Workload, make_trace, make_workload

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
    """One workload on one cluster."""

    def __init__(
        self, cluster: LocalCluster, name: str, file: Path | None = None, *, seed: int = 1
    ) -> None:
        """Prepares the requests.

        Raises:
            LocalClusterError: the trace can not be read, or the cluster has not what is needed.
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
        has_ceiling: bool = True,
        on_progress: Progress = lambda *_: None,
    ) -> LoadReport:
        """Warms up, finds the generator's own ceiling, and measures.

        Raises:
            LocalClusterError: nobody can be asked.
        """
        workload = self.workload
        targets = self._select_targets()
        connections = connections or CONNECTIONS_PER_NODE * len(targets)
        response = self._warm(targets)
        ceiling_per_s = 0.0
        if has_ceiling:
            ceiling_per_s = measure_max_rate(
                workload, response, connections=connections, workers=workers
            )
        report = run_load(
            workload,
            targets,
            duration_s=duration_s,
            connections=connections,
            workers=workers,
            rate_per_s=rate_per_s,
            # A trace is played once: what is left out of the figures would be missing from it.
            warm_s=warm_s if workload.is_looping else 0.0,
            on_progress=on_progress,
        )
        report.ceiling_per_s = ceiling_per_s
        return report

    def _select_targets(self) -> list[tuple[int, int]]:
        """Nodes and their ports: all edges, or the leader's client port."""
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

    def _warm(self, targets: list[tuple[int, int]]) -> bytes:
        """Has every node store what it is to have; an answer as the generator will see them."""
        if self.workload.is_kv:
            return FrameEncoder().encode({"id": 1, "ok": True, "value": bytes(256)})
        response = b"HTTP/1.1 200 OK\r\nContent-Length: 1024\r\n\r\n" + bytes(1_024)
        try:
            for _, port in targets:
                for path in self.workload.warm_paths:
                    found = fetch_until_hit(port, path, headers={"Host": HOST_HEADER})
                    lines = [f"{name}: {value}" for name, value in found.fields.items()]
                    head = "\r\n".join(["HTTP/1.1 200 OK", *lines])
                    response = f"{head}\r\n\r\n".encode("latin-1") + found.body
        except (OSError, http.client.HTTPException) as error:
            raise LocalClusterError(
                f"a node at {HOST} did not respond within {TIMEOUT_S:.0f} s: {error}",
                hint="neurocache test status",
            ) from error
        return response


# -- What a measurement must reach: `p99<5ms`, `rate>10000`, `errors=0`, `hit_ratio>=0.9`.


@dataclass(frozen=True)
class TargetResult:
    """A rule, what was found, and whether that is enough."""

    rule: str
    found: str
    passed: bool


@dataclass(frozen=True)
class Target:
    """One rule."""

    text: str
    name: str
    operator_text: str
    wanted: float

    def evaluate(self, total: dict[str, Any]) -> TargetResult:
        """Compares with the figures of all nodes together."""
        is_latency = self.name in _LATENCIES
        value = total["latency_ms"][self.name] if is_latency else total[self.name]
        if value is None or (is_latency and not total["requests"]):
            return TargetResult(self.text, "no responses received", passed=False)
        found = f"{value:g} ms" if is_latency else f"{value:g}"
        return TargetResult(
            self.text, found, _COMPARE[self.operator_text](float(value), self.wanted)
        )


def parse_target(text: str) -> Target:
    """Reads a rule.

    Raises:
        UnitError: it is none.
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
