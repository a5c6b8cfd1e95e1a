"""Chooses whether GPT-2 or a hand-written formula predicts next pages, by their recent scores.

The formula is called the *hand rule*. Each predictor selects pages for the browser to prefetch. Its
reward is 1 for each such page that is opened next, minus `native.SENT_PROBABILITY_MIN` for each
selected page (_core/parts/navigation_scores.pxi). GPT-2 keeps running while the hand rule decides,
so both are always scored on the same page views.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from neuro.features.learning.recent_gain import RecentGain

if TYPE_CHECKING:
    from neuro.native import Navigation

_log = logging.getLogger("neuro.learning")

TOLERANCE: Final = 5.0
"""By how many correctly predicted pages GPT-2's recent score may trail that of the hand-written
formula before the formula takes over. GPT-2 returns only once it leads, so that two equal
predictors do not alternate at every click.
"""


class ModelSwitch:
    """Lets GPT-2 predict the next pages while it scores about as well as the hand-written formula
    or better, and otherwise the formula. It sets `Navigation.may_model_decide`.
    """

    def __init__(self, navigation: Navigation, model_name: str) -> None:
        self._navigation = navigation
        self._model_name = model_name
        self._gain = RecentGain()

    @property
    def recent_gain(self) -> float:
        """How much better GPT-2 has recently predicted next pages than the hand-written formula:
        the difference in their rewards, per page view.
        """
        return self._gain.mean

    def review(self, model_name: str) -> None:
        """Score GPT-2 and the hand-written formula on the latest clicks, and switch which of them
        predicts the next pages if necessary. Call this regularly.

        Args:
            model_name: The loaded model, or "" if there is none. A newly loaded model starts
                without the score of its predecessor.
        """
        self._gain.add(*self._navigation.scores.pop_gain())
        if model_name and model_name != self._model_name:
            self._model_name = model_name
            self._gain = RecentGain()
            self._switch(to_model=True, reason="another model was loaded")
        elif self._gain.total < -TOLERANCE:
            self._switch(to_model=False, reason="GPT-2 has a lower reward than the hand rule")
        elif self._gain.total > 0:
            self._switch(to_model=True, reason="GPT-2 has a higher reward than the hand rule")

    def _switch(self, *, to_model: bool, reason: str) -> None:
        if self._navigation.may_model_decide == to_model:
            return
        self._navigation.may_model_decide = to_model
        _log.info(
            "next-page predictor switched",
            extra={
                "predictor": "model" if to_model else "rule",
                "reason": reason,
                "model": self._model_name,
                "recent_gain": round(self._gain.mean, 4),
                "recent_views": round(self._gain.samples),
            },
        )
