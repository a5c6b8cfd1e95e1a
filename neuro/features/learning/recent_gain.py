"""The score by which a node chooses between a model and its hand-written baseline.

Both are scored on every outcome, whichever of them decides, so a model that has been replaced by
the baseline can take over again. `ppo.learner` and `gpt.switch` use this score.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

SCORE_SAMPLES: Final = 4_096
"""The number of recent outcomes over which a model is compared with its hand-written baseline. An
outcome's weight falls by a factor of e with every this many newer ones.
"""


@dataclass(slots=True)
class RecentGain:
    """How much better a learned model has recently been than its hand-written baseline: the sum of
    the differences in their rewards, in which older outcomes decay exponentially.
    """

    total: float = 0.0
    samples: float = 0.0
    """The number of outcomes on which the model and its baseline were compared, with older ones
    weighted less, as in `total`.
    """

    @property
    def mean(self) -> float:
        """The model's recent reward minus that of its baseline, per outcome."""
        return self.total / max(1.0, self.samples)

    def add(self, gain: float, count: int = 1) -> None:
        """Add `count` new outcomes, on which the model's reward exceeded the baseline's by `gain`
        in total. Each outcome is assumed to have an equal part of that.
        """
        kept = (1 - 1 / SCORE_SAMPLES) ** count
        decayed_count = SCORE_SAMPLES * (1 - kept)
        weight = decayed_count / count if count else 1.0
        self.total = kept * self.total + weight * gain
        self.samples = kept * self.samples + decayed_count
