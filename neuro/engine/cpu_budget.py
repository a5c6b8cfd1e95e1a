"""The one budget for all learning on a node: a share of the host's CPU time.

Learning processes every request while it stays within the budget. Beyond it, the budget runs into
debt, and work is given up in this order until spending equals income:

1. Clients that cause far more work than others are skipped, and so is optional work.
2. The hand rule replaces GPT-2, and only popular pages are parsed.
3. Only a sample of the clients is processed.

A node with a full cache saves work earlier, because most of its new objects are never requested
again. Once learning uses `BUSY_SHARE` of the budget, it is *reduced*: it ignores the first request
for an image, parses only pages that several clients have viewed, and works in larger
batches. This applies to all sites.

A site that needs less than its fair share is *protected*: it reaches steps 2 and 3 only after the
other sites have been reduced to less than 1% of their clients. Staleness budgets are protected too.

Source: Maggs and Sitaraman, "Algorithmic Nuggets in Content Delivery", 2015, section 4.
"""

from __future__ import annotations

import os
from math import inf
from time import monotonic, thread_time
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.telemetry.schemas.node_stats import LearningCpu

HOST_SHARE: Final = 0.2
CORES_MAX: Final = 0.5
"""Learning runs on the event loop, which also has other work."""
BURST_S: Final = 8.0
"""The debt from which clients are sampled, in seconds of income. The steps before begin at 1/4 and
at 1/2 of it.
"""
HALVING_S: Final = 1.0
"""Further debt that halves the sampled share."""
DEBT_S_MAX: Final = 4 * BURST_S
BUSY_SHARE: Final = 0.25


class Allowance(NamedTuple):
    """The work that the budget currently allows."""

    has_spare: bool = True
    is_scarce: bool = False
    share: float = 1.0
    """Fraction of the clients or objects to process, above 0."""


_ALL_WORK: Final = Allowance()


class CpuBudget:
    """A token bucket of CPU time. A `with` block, which must not await, is charged to it."""

    def __init__(self, cores: float | None = None) -> None:
        """Create a budget. Without `cores`, its size follows from the host's cores."""
        self.cores = cores or min(CORES_MAX, HOST_SHARE * len(os.sched_getaffinity(0)))
        self.spent_s = 0.0
        """CPU time that was charged since the start."""
        self.is_cache_full = False
        self._bucket = TokenBucket(self.cores, debt_s_max=DEBT_S_MAX)
        self._busy_bucket = TokenBucket(BUSY_SHARE * self.cores, debt_s_max=DEBT_S_MAX)
        self._depth = 0
        self._entered_s = 0.0

    def __enter__(self) -> None:
        self._depth += 1
        if self._depth == 1:
            self._entered_s = thread_time()

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth:
            self.charge(thread_time() - self._entered_s)

    def charge(self, cpu_s: float) -> None:
        """Record CPU time that learning has used."""
        self.spent_s += cpu_s
        now_s = monotonic()
        self._bucket.charge(cpu_s, now_s)
        self._busy_bucket.charge(cpu_s, now_s)

    @property
    def is_reduced(self) -> bool:
        """Whether the cache is full and learning keeps using `BUSY_SHARE` of the budget."""
        return self.is_cache_full and self._busy_bucket.compute_debt_s(monotonic()) >= BURST_S

    def get_allowance(self, *, is_protected: bool = False) -> Allowance:
        """Return the work that is allowed now."""
        if (debt_s := self._bucket.compute_debt_s(monotonic())) < BURST_S / 4:
            return _ALL_WORK
        debt_s -= is_protected * 1.5 * BURST_S
        share = 0.5 ** (max(0.0, debt_s - BURST_S) / HALVING_S)
        return Allowance(False, debt_s >= BURST_S / 2, share)

    def describe(self) -> LearningCpu:
        """Return the size, use and state of the budget as JSON data."""
        _, is_scarce, share = self.get_allowance()
        return {
            "cores": self.cores,
            "spent_s": round(self.spent_s, 3),
            "is_reduced": self.is_reduced,
            "is_scarce": is_scarce,
            "sampled": share,
        }


def find_fair_share(demands: Sequence[float], capacity: float) -> float:
    """Return the max-min fair share: consumers get their demand up to it, and use up `capacity`.

    Source: Bertsekas and Gallager, "Data Networks", 1992, section 6.5.2.
    """
    for served, demand in enumerate(sorted(demands)):
        if demand >= (share := capacity / (len(demands) - served)):
            return share
        capacity -= demand
    return max(demands, default=inf)
