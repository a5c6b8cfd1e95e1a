"""Whether an adviser earns more than the rule: tried in turns with it, then believed.

Owns the way of one adviser, and the comparison:

    waiting    it is asked once a window, and nothing is done
    trial      pairs of blocks, one by the rule and one by it, in changing order
    in force   the adviser decides, and the pairs go on

The last step takes a lower 95 % bound above 0 for its gain over the rule, in at least 50 windows of
each; it is taken back as soon as that is not so any more. A pair counts when its fetches have
ended, and only then comes the next: what an adviser breaks is small, and known before it may go on.

An adviser that learns on keeps its record. Its new weights decide in its next block, and outside
the pairs only after they have won one.

Never: what an account says (prefetch_reward.py).
"""

from __future__ import annotations

import logging
import math
from collections import deque
from dataclasses import dataclass, field
from statistics import fmean, stdev
from typing import TYPE_CHECKING, Any, Final

from neuro.tuning.core.prefetch_reward import mean_reward
from neuro.tuning.core.tuning_policy_interface import RULE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.tuning.core.prefetch_reward import WindowRecord
    from neuro.tuning.core.tuning_policy_interface import ActionPolicy, Observation

_log = logging.getLogger("neuro.tuning.core")

WINDOWS_NEEDED: Final = 50
BLOCK_WINDOWS: Final = 5
PAIRS_NEEDED: Final = WINDOWS_NEEDED // BLOCK_WINDOWS
PAIRS_KEPT: Final = 40
"""Who has not convinced by then is sent away, too."""
PAIRS_TO_REFUSE: Final = 3
APART_WINDOWS: Final = 20
"""Between two pairs, while an adviser is in force."""
EXEMPT_WINDOWS: Final = 50
"""The same while it is tried: a twelfth of the time is its own. What it has not renewed is
missing afterwards too: one that fetches nothing ahead costs up to a quarter of what that brings,
until it is out."""
AWAY_WINDOWS: Final = 500
"""Until an adviser that has failed in a trial may try again; doubled each time."""
_AWAY_DOUBLINGS_MAX: Final = 6


@dataclass(slots=True)
class Pair:
    """Two blocks next to each other, one of each."""

    starts_with_rule: bool
    by_rule: list[WindowRecord] = field(default_factory=list)
    by_candidate: list[WindowRecord] = field(default_factory=list)

    @property
    def is_rules_turn(self) -> bool:
        """Who is in force in the next window."""
        first, second = self.by_rule, self.by_candidate
        if not self.starts_with_rule:
            first, second = second, first
        is_first = len(first) < BLOCK_WINDOWS
        return is_first == self.starts_with_rule

    @property
    def is_complete(self) -> bool:
        """Whether both have had their turn."""
        return len(self.by_rule) == len(self.by_candidate) == BLOCK_WINDOWS

    def find_gain(self, now_s: float) -> float | None:
        """What the adviser earned more, per request; None: that is not known yet."""
        if not all(page.is_known(now_s) for page in self.by_rule + self.by_candidate):
            return None
        return mean_reward(self.by_candidate) - mean_reward(self.by_rule)


class SwitchbackTest:
    """Of one adviser."""

    def __init__(self, candidate: ActionPolicy) -> None:
        self.candidate = candidate
        """The newest, of one that learns on."""
        self._tried = self._proven = candidate
        self.state = "waiting"
        self.advice = RULE
        """For the window that passes."""
        self._queried = self._differed = 0
        self._gains: deque[float] = deque(maxlen=PAIRS_KEPT)
        self._pair: Pair | None = None
        self._pair_count = 0
        self._waits = EXEMPT_WINDOWS  # a node learns its site first
        self._rejections = 0

    @property
    def name(self) -> str:
        """As people see it."""
        return self.candidate.name

    @property
    def is_on(self) -> bool:
        """Whether it decides now and then."""
        return self.state in ("trial", "active")

    @property
    def may_begin(self) -> bool:
        """Whether it has waited long enough, and has something else to say than the rule."""
        return self.state == "waiting" and not self._waits and self._differed > 0

    @property
    def is_comparing(self) -> bool:
        """Whether the next window is one of a pair."""
        return self._pair is not None and not self._pair.is_complete

    @property
    def is_heard(self) -> bool:
        """Whether its advice is followed in the next window."""
        if self._pair is None or self._pair.is_complete:
            return self.state == "active"
        return self.is_on and not self._pair.is_rules_turn

    def begin(self) -> None:
        """It may show what it earns."""
        self.state = "trial"
        self._gains.clear()
        self._begin_pair()

    def query(self, observation: Observation) -> None:
        """Hears its advice; one that fails is not asked again."""
        if self.state == "failed":
            return
        candidate = self._proven if self.state == "active" else self.candidate
        try:
            self.advice = (self._tried if self.is_comparing else candidate).advise(observation)
            self.advice.to_choices()  # ValueError for what no adviser may say
        except Exception as error:  # noqa: BLE001  (whatever it is, the rule goes on)
            self.state, self.advice, self._pair = "failed", RULE, None
            _log.warning(
                "learned policy failed", extra={"policy": self.name, "reason": repr(error)}
            )
            return
        self._queried += 1
        self._differed += self.advice != RULE

    def end_window(self, page: WindowRecord, now_s: float) -> None:
        """A window has ended."""
        self._waits = max(0, self._waits - 1)
        if self.is_on and self._pair is not None:
            self._compare(self._pair, page, now_s)
        elif self.is_on and not self._waits:
            self._begin_pair()

    def suspend(self) -> None:
        """It has lost; it may try again much later."""
        self.state, self._pair = "waiting", None
        self._waits = AWAY_WINDOWS * 2 ** min(self._rejections, _AWAY_DOUBLINGS_MAX)
        self._rejections += 1

    def describe(self) -> dict[str, Any]:
        """Plain JSON."""
        lower, upper = find_bounds(self._gains)
        return {
            "name": self.name,
            "state": self.state,
            "windows": len(self._gains) * BLOCK_WINDOWS,
            "windows_needed": WINDOWS_NEEDED,
            "differs": round(self._differed / self._queried, 3) if self._queried else 0,
            "gain": round(fmean(self._gains), 4) if self._gains else None,
            "lower": None if lower == -math.inf else round(lower, 4),
            "upper": None if upper == math.inf else round(upper, 4),
        }

    # ------------------------------------------------------------- helpers

    def _begin_pair(self) -> None:
        self._pair_count += 1
        self._tried = self.candidate
        self._pair = Pair(starts_with_rule=self._pair_count % 2 == 1)

    def _compare(self, pair: Pair, page: WindowRecord, now_s: float) -> None:
        if not pair.is_complete:
            (pair.by_rule if pair.is_rules_turn else pair.by_candidate).append(page)
            return
        gain = pair.find_gain(now_s)
        if gain is not None:
            self._gains.append(gain)
            self._proven = self._tried if gain > 0 else self._proven
            self._pair = None
            self._evaluate()

    def _evaluate(self) -> None:
        lower, upper = find_bounds(self._gains)
        count = len(self._gains)
        if (count >= PAIRS_TO_REFUSE and upper < 0) or (count == PAIRS_KEPT and lower <= 0):
            self.suspend()
        elif count >= PAIRS_NEEDED and lower > 0:
            self.state, self._waits = "active", APART_WINDOWS
        else:
            self.state, self._waits = "trial", EXEMPT_WINDOWS


def find_bounds(gains: Sequence[float]) -> tuple[float, float]:
    """The 95 % interval of a mean, after Student; infinite below three values."""
    count = len(gains)
    if count < PAIRS_TO_REFUSE:
        return -math.inf, math.inf
    free, normal = count - 1, 1.96
    # Abramowitz and Stegun, 26.7.5: within 0.1 % from four degrees of freedom on.
    quantile = (
        normal
        + (normal**3 + normal) / (4 * free)
        + (5 * normal**5 + 16 * normal**3 + 3 * normal) / (96 * free**2)
        + (3 * normal**7 + 19 * normal**5 + 17 * normal**3 - 15 * normal) / (384 * free**3)
    )
    reach = quantile * stdev(gains) / math.sqrt(count)
    return fmean(gains) - reach, fmean(gains) + reach
