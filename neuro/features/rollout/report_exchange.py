"""Carries the nodes' rollout reports directly to the node that needs them.

That is the node which advances a rollout, or one from which an operator requests the history.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.features.rollout.state_machine import Report
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import Changes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.cluster.coordination.control_plane import ClusterControlPlane

VALIDATION_WAIT_S: Final = 1.0
"""How long a node holds a call while it validates the revision that the caller waits for."""
COLLECT_S: Final = scale_deadline(1.5)
READ_REPORT: Final[Procedure[int, Report | None]] = Procedure(
    "read-rollout-report", int, Report | None, wait_s=VALIDATION_WAIT_S
)


class ReportExchange(Service):
    """This node's rollout report, and the last known reports of the others."""

    def __init__(self, plane: ClusterControlPlane, node: int) -> None:
        self._plane, self._node = plane, node
        self._own: Report | None = None
        self._published = Changes()
        self._known: dict[int, Report] = {}
        self._calls: dict[int, asyncio.Task[None]] = {}

    async def _lifespan(self) -> AsyncIterator[None]:
        with self._plane.calls.offer(READ_REPORT, self._reply):
            yield
        await cancel_tasks(*self._calls.values())

    def publish(self, report: Report) -> None:
        """Replace this node's report."""
        self._own = report
        self._published.notify()

    async def collect(self, candidate: int = 0) -> dict[int, Report]:
        """Return the reports of the live nodes, by ID.

        A node that does not reply within `COLLECT_S` keeps its last report until the call fails.

        Args:
            candidate: A revision whose validation is worth waiting for.
        """
        others = self._plane.list_leases().keys() - {self._node}
        for node in others - self._calls.keys():
            self._calls[node] = asyncio.create_task(self._call(node, candidate))
        if others:
            await asyncio.wait([self._calls[node] for node in others], timeout=COLLECT_S)
        leases = self._plane.list_leases()
        reports = {node: report for node, report in self._known.items() if node in leases}
        return reports if self._own is None else reports | {self._node: self._own}

    async def _call(self, node: int, candidate: int) -> None:
        try:
            report = await self._plane.calls.call(node, READ_REPORT, candidate)
        except CallFailed:
            report = None
        finally:
            del self._calls[node]
        if report is None:
            self._known.pop(node, None)
        else:
            self._known[node] = report

    async def _reply(self, candidate: int) -> Report | None:
        await self._published.wait_until(
            lambda: self._own is not None and self._own.candidate >= candidate, VALIDATION_WAIT_S
        )
        return self._own
