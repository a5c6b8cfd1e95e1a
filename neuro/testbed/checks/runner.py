"""The checks of `neurocache test test`: how they are run, and what their verdicts are.

Owns the run. A check says in one line what it saw, or fails with what it saw instead; one that this
cluster can not do is skipped with the reason, never silently.
"""

from __future__ import annotations

import asyncio
import http.client
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import NeuroCacheError
from neuro.testbed.errors import Unsupported

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from neuro.testbed.cluster import LocalCluster

PASS: Final = "PASS"  # noqa: S105 (a verdict)
FAIL: Final = "FAIL"
SKIP: Final = "SKIP"
CHECK_DEADLINE_S: Final = 180.0
"""For one check on a loaded machine; the long ones wait for elections."""


class CheckFailed(NeuroCacheError):
    """The cluster does not do what it promises; the message says what it did."""

    code = "check_failed"


def require(is_true: object, message: str) -> None:
    """Goes on only if it is so.

    Raises:
        CheckFailed: with what was seen.
    """
    if not is_true:
        raise CheckFailed(message)


@dataclass(frozen=True)
class Check:
    """`run` returns what it saw. `is_fault`: it breaks something, and takes its time.
    `is_prerequisite`: without it the others would only wait for what can not come.
    """

    name: str
    run: Callable[[Run], Awaitable[str]]
    is_fault: bool = False
    is_prerequisite: bool = False


@dataclass(frozen=True)
class Outcome:
    """What came of one check."""

    name: str
    verdict: str
    told: str
    took_s: float

    def to_document(self) -> dict[str, Any]:
        """For JSON."""
        return {**vars(self), "took_s": round(self.took_s, 3)}


@dataclass
class Run:
    """What all checks of a run share: the cluster, and names that no other run has used."""

    cluster: LocalCluster
    seed: int
    tag: str

    @property
    def node_ids(self) -> tuple[int, ...]:
        """All nodes."""
        return tuple(node.id for node in self.cluster.state.nodes)

    def edge(self, node: int) -> int:
        """The port of a node's edge."""
        return self.cluster.state.find_node(node).edge

    def require_demo_origin(self) -> None:
        """Raises Unsupported where the bodies are not known."""
        if not self.cluster.state.origin_port:
            raise Unsupported("requires the demo origin, whose response bodies are known")

    def require_faults(self) -> None:
        """Raises Unsupported where members are not joined by relays."""
        if not self.cluster.state.has_faults:
            raise Unsupported("requires a cluster started with `--faults`")

    def require_fault_tolerance(self) -> None:
        """Raises Unsupported where the loss of one node is the loss of the majority."""
        if len(self.node_ids) < 3:
            raise Unsupported(
                "requires 3 nodes: a smaller cluster loses quorum when one node fails"
            )


def run_checks(
    run: Run, checks: Sequence[Check], on_outcome: Callable[[Outcome], None]
) -> list[Outcome]:
    """Runs all, one after another; after one that breaks things everything is healed. What rests on
    a check that failed is left out, and says so."""
    outcomes: list[Outcome] = []
    missing = ""
    for check in checks:
        if missing:
            outcomes.append(Outcome(check.name, SKIP, f"`{missing}` failed", 0.0))
            on_outcome(outcomes[-1])
            continue
        started_s = time.monotonic()
        result, message = asyncio.run(_run(check, run))
        if check.is_fault:
            result, message = _heal(run, result, message)
        missing = check.name if check.is_prerequisite and result == FAIL else ""
        outcome = Outcome(check.name, result, message, time.monotonic() - started_s)
        outcomes.append(outcome)
        on_outcome(outcome)
    return outcomes


async def _run(check: Check, run: Run) -> tuple[str, str]:
    try:
        async with asyncio.timeout(CHECK_DEADLINE_S):
            return PASS, await check.run(run)
    except Unsupported as error:
        return SKIP, error.message
    except TimeoutError:
        return FAIL, f"timed out after {CHECK_DEADLINE_S:.0f} s"
    except NeuroCacheError as error:
        return FAIL, error.message
    except (OSError, http.client.HTTPException) as error:
        return FAIL, f"{type(error).__name__}: {error}"


def _heal(run: Run, result: str, message: str) -> tuple[str, str]:
    try:
        run.cluster.heal()
    except NeuroCacheError as error:
        return FAIL, f"{message}; the cluster did not recover afterward: {error.message}"
    return result, message
