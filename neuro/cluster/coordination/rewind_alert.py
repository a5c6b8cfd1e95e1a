"""The alert that the cluster's log has gone backward or was replaced.

This happens when etcd is restored or wiped. Each kind of state notices the loss by comparing the
log with the node's own copy, and repairs it. The alert tells the operator what was affected.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, Literal

DURATION_S: Final = 3_600.0
"""How long the alert lasts. The repair is automatic, so it needs no acknowledgment."""
LostState = Literal["certificates", "configuration", "purges", "uploads"]
_log = logging.getLogger("neuro.cluster")


class RewindAlert:
    """The kinds of state of which this node has recently had more than the cluster's log."""

    def __init__(self) -> None:
        self._ends_s: dict[LostState, float] = {}

    def report(self, lost: LostState) -> None:
        """Raise the alert, or extend it."""
        if lost not in self.list_lost():
            _log.warning("cluster log lost changes", extra={"kind": lost})
        self._ends_s[lost] = asyncio.get_running_loop().time() + DURATION_S

    def list_lost(self) -> list[LostState]:
        """Return what was reported during the last `DURATION_S`."""
        now_s = asyncio.get_running_loop().time()
        return sorted(lost for lost, end_s in self._ends_s.items() if now_s < end_s)
