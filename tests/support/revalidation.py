"""Starts a revalidation round, as if a node had missed purges."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from neuro.features.purge.lag_monitor import PurgeDeadline

ROUND_S = 3_600
"""Longer than any test."""


def begin_round(slab: PurgeDeadline) -> None:
    """Require one revalidation of each object that is stored now."""
    slab.clear_purge_deadline()
    slab.set_purge_deadline(0, ROUND_S)
