"""Carries the nodes' rollout reports directly to the node that needs them.

That is the node which advances a rollout, or one from which an operator requests the history.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgpack

from neuro.features.rollout.revision_store import pack_record, read_fields
from neuro.features.rollout.state_machine import (
    Counts,
    Report,
    SiteCanaryCounts,
    SiteResponseCounts,
)
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import Changes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.cluster.coordination.control_plane import ClusterControlPlane

VALIDATION_WAIT_S: Final = 1.0
"""How long a node holds a call while it validates the revision that the caller waits for."""
COLLECT_S: Final = scale_deadline(1.5)
_PROCEDURE: Final = "rollout-report"


class ReportExchange(Service):
    """This node's rollout report, and the last known reports of the others."""

    def __init__(self, plane: ClusterControlPlane, node: int) -> None:
        self._plane, self._node = plane, node
        self._own: Report | None = None
        self._published = Changes()
        self._known: dict[int, Report] = {}
        self._calls: dict[int, asyncio.Task[None]] = {}

    async def _lifespan(self) -> AsyncIterator[None]:
        with self._plane.calls.offer(_PROCEDURE, self._reply):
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
        calls = self._plane.calls
        try:
            data = await calls.call(node, _PROCEDURE, candidate, wait_s=VALIDATION_WAIT_S)
            self._known[node] = parse_report(data)
        except (ValueError, TypeError):  # There is no reply, or it is malformed.
            self._known.pop(node, None)
        finally:
            del self._calls[node]

    async def _reply(self, candidate: int) -> bytes | None:
        await self._published.wait_until(
            lambda: self._own is not None and self._own.candidate >= candidate, VALIDATION_WAIT_S
        )
        return None if self._own is None else pack_record(self._own)


def parse_report(data: bytes) -> Report:
    """Decode a report. Raise ValueError or TypeError if it is malformed."""
    report = Report(**read_fields(Report, msgpack.unpackb(data, use_list=False)))
    samples = tuple(
        SiteCanaryCounts(title, SiteResponseCounts(*before), SiteResponseCounts(*during))
        for title, before, during in report.samples
    )
    texts: list[object] = [report.apply_error, report.candidate_error, *report.overrides]
    numbers: list[object] = [report.revision, report.candidate, report.canary_elapsed_s]
    numbers += report.before
    for title, before, during in samples:
        texts.append(title)
        numbers += *before, *during
    for kind, text, changed, total, example in report.replay:
        texts += kind, text, example
        numbers += changed, total
    has_valid_numbers = all(isinstance(each, int) and each >= 0 for each in numbers)
    if not has_valid_numbers or not all(isinstance(each, str) for each in texts):
        raise ValueError("a value has the wrong type or is negative")
    return replace(report, before=Counts(*report.before), samples=samples)
