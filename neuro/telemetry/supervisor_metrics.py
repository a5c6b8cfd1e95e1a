"""Prometheus metrics of the supervisor, which outlive the worker that serves them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from prometheus_client.registry import Collector

from neuro.telemetry.metric_families import counter, gauge

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from prometheus_client.metrics_core import Metric

    from neuro.telemetry.schemas.status import SupervisorState


class SupervisorCollector(Collector):
    """Prometheus collector for crashes and failed restarts."""

    def __init__(self, read: Callable[[], SupervisorState | None]) -> None:
        self._read = read

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics, if the node has a supervisor."""
        if (state := self._read()) is not None:
            yield counter("crashes", "Worker processes that crashed or froze", state["crashes"])
            yield gauge(
                "restart_failed",
                "1 if the last restart failed, so that the node runs the previous version",
                int(state["restart_error"] is not None),
            )
