"""Runner for the cluster checks of `neurocache test test`.

A check returns a one-line summary or fails with a description of what it observed. A check that the
cluster cannot support is reported as skipped, with the reason.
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

PASS: Final = "PASS"  # noqa: S105 (a check result)
FAIL: Final = "FAIL"
SKIP: Final = "SKIP"
CHECK_DEADLINE_S: Final = 180.0
"""Timeout for one check. It allows for a busy host and for checks that wait for elections."""


class CheckFailed(NeuroCacheError):
    """A cluster check failed. The message describes the observed behavior."""

    code = "check_failed"


def require(is_true: object, message: str) -> None:
    """Fail the current check with `message` unless the condition is true.

    Raises:
        CheckFailed: `is_true` is false.
    """
    if not is_true:
        raise CheckFailed(message)


@dataclass(frozen=True)
class Check:
    """A named end-to-end check of a cluster.

    Attributes:
        run: Performs the check and returns a one-line summary.
        is_prerequisite: Whether all later checks are skipped if this one fails, because they would
            only time out.
    """

    name: str
    run: Callable[[Run], Awaitable[str]]
    is_prerequisite: bool = False


@dataclass(frozen=True)
class Outcome:
    """The result of one check: PASS, FAIL or SKIP, with a message and the duration."""

    name: str
    result: str
    message: str
    took_s: float

    def to_document(self) -> dict[str, Any]:
        """Return the result as a JSON-serializable dict."""
        return {**vars(self), "took_s": round(self.took_s, 3)}


@dataclass
class Run:
    """Context shared by the checks of one run: the cluster and a unique name prefix (`tag`)."""

    cluster: LocalCluster
    tag: str

    @property
    def node_ids(self) -> tuple[int, ...]:
        """The IDs of all nodes in the cluster."""
        return tuple(node.id for node in self.cluster.state.nodes)

    def edge(self, node: int) -> int:
        """Return the HTTP edge port of `node`."""
        return self.cluster.state.find_node(node).edge

    def require_demo_origin(self) -> None:
        """Raise `Unsupported` unless the cluster uses the demo origin, whose bodies are
        predictable.
        """
        if not self.cluster.state.origin_port:
            raise Unsupported("requires the demo origin, whose response bodies are known")


def run_checks(
    run: Run, checks: Sequence[Check], on_outcome: Callable[[Outcome], None]
) -> list[Outcome]:
    """Run `checks` in order, and pass each result to `on_outcome` as soon as it is known.

    If a prerequisite fails, the remaining checks are reported as skipped.
    """
    outcomes: list[Outcome] = []
    missing = ""
    for check in checks:
        if missing:
            outcomes.append(Outcome(check.name, SKIP, f"`{missing}` failed", 0.0))
            on_outcome(outcomes[-1])
            continue
        started_s = time.monotonic()
        result, message = asyncio.run(_run(check, run))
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
