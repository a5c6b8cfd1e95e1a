"""Online PPO for one two-action decision, and the choice between it and the baseline policy.

Rewards are in avoided client waits. Not acting gets 0. A successful action gets its *benefit*:
the waits that it avoided, weighted by origin latency. If it fails, it costs the *price*, which the
caller sets from the state of its budget. The learned policy acts if its odds of success exceed the
price. Training draws the prices at random, so one network serves every state of the budget.

Both policies are scored on every outcome, with the actions that they chose before it was known.
The learned policy is in effect while its recent reward, plus the decision's tolerance, is higher.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import isfinite, log
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from neuro import native
from neuro.features.learning.recent_gain import RecentGain

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.features.learning.status.policy import PolicyName

UPDATE_SAMPLES: Final = 64
"""Outcomes between two PPO updates. An update takes about 1 ms."""
CURVE_POINTS_MAX: Final = 64

Mode = Literal["auto", "baseline", "learned", "frozen"]
"""Which policy decides: `auto` is the better one, and `frozen` is the learned one without updates.
`baseline` makes no updates either.
"""


class Decision(NamedTuple):
    """Definition of a decision."""

    name: str
    feature_count: int
    """At most 64. Features should be of order 1; the network limits them to +-16."""
    price_min: float
    price_max: float
    """Range of the prices that the policy is trained for, in client waits."""
    version: int = 1
    """Incremented when the meaning of the features changes, which discards saved weights."""
    title: str = ""
    baseline: str = ""
    """Names of the decision and of its baseline policy, for display."""
    tolerance: float = 0.0
    """Recent reward by which the learned policy may trail the baseline and stay in effect.

    Both scores start at 0, so with a positive tolerance, the learned policy decides from the start.
    With 0, it must first earn more than the baseline.
    """
    margin: float = 0.0
    """How confident the network must be to overrule the baseline, in log odds.

    If the baseline would not act, the network acts only if its log odds exceed those of the price
    by this margin. If the baseline would act, the network prevents that only if they are twice as
    far below, because a missing action may make a client wait.
    """


class Choice(NamedTuple):
    """One decision that was made, kept by the caller until its outcome is known."""

    features: Sequence[float]
    prior: float
    price: float
    baseline_acts: bool
    learned_acts: bool
    acts: bool
    """The action of the policy in effect."""


@dataclass(slots=True)
class Score:
    """Cumulative result of one policy."""

    successes: int = 0
    failures: int = 0
    """Outcomes for which the policy chose to act, by result."""
    reward: float = 0.0

    def add(self, reward: float) -> None:
        """Count an outcome for which the policy chose to act."""
        self.reward += reward
        if reward > 0:
            self.successes += 1
        else:
            self.failures += 1


class CurvePoint(NamedTuple):
    """Cumulative rewards after a number of outcomes."""

    samples: int
    baseline: float
    learned: float


@dataclass(frozen=True, slots=True)
class LearnerStatus:
    """Snapshot of a learner. All but `updates` and `recent_gain` count from the node's start."""

    name: str
    policy: PolicyName
    """The policy in effect."""
    samples: int
    learned_samples: int
    """Outcomes observed while the learned policy was in effect."""
    updates: int
    recent_gain: float
    """Recent reward of the learned policy minus that of the baseline, per outcome."""
    saved_s: float
    """Waiting time that training has saved, or lost if negative.

    It counts only the choices that neither the baseline nor an untrained network would have made.
    """
    baseline: Score
    learned: Score
    chosen: Score
    """Result of whichever policy was in effect for each decision."""
    curve: tuple[CurvePoint, ...]
    """Learning curve: at most 64 evenly spaced points, oldest first."""


class Learner:
    """The learned policy of one decision, with its score against the baseline.

    Memory is fixed: 16,384 samples of 4 bytes per feature. Call `decide` and `observe` from one
    thread; `status` and `export` may be called from another.
    """

    def __init__(
        self,
        decision: Decision,
        seed: int = 0,
        mode: Mode = "auto",
        has_spare_cpu: Callable[[], bool] = lambda: True,
    ) -> None:
        self.decision = decision
        self.mode = mode
        self.has_spare_cpu = has_spare_cpu
        """Whether an update that is due may run. If not, it is skipped."""
        self.unused_reason = ""
        """Why the decisions have no effect on this node, if so."""
        self.network = native.PolicyNetwork(
            decision.feature_count, decision.price_min, decision.price_max, seed
        )
        self._samples = self._learned_samples = 0
        self._gain = RecentGain()
        self._saved_s = 0.0
        self._baseline = Score()
        self._learned = Score()
        self._chosen = Score()
        self._curve: list[CurvePoint] = []
        self._curve_step = UPDATE_SAMPLES

    @property
    def is_learned_active(self) -> bool:
        """Whether the learned policy is in effect."""
        if self.mode == "auto":
            return self._gain.total + self.decision.tolerance > 0
        return self.mode != "baseline"

    @property
    def policy(self) -> PolicyName:
        """The policy in effect. A network without an update has learned nothing."""
        if not self.is_learned_active:
            return "baseline"
        return "learned" if self.network.updates else "untrained"

    def decide(
        self, features: Sequence[float], prior: float, price: float, *, baseline_acts: bool
    ) -> Choice:
        """Choose an action. Has no side effects.

        Args:
            prior: Log odds of success as estimated without learning, which the network corrects.
            price: Cost of a failed action, in client waits. Positive; infinity forbids acting.
            baseline_acts: The baseline policy's action.
        """
        log_odds_min = self._compute_log_odds_min(price, baseline_acts=baseline_acts)
        learned_acts = self.network.log_odds(features, prior) > log_odds_min
        acts = learned_acts if self.is_learned_active else baseline_acts
        return Choice(features, prior, price, baseline_acts, learned_acts, acts)

    def observe(self, choice: Choice, benefit: float, latency_s: float = 0.0) -> None:
        """Score both policies on the outcome of a choice, and learn from it.

        Call this whichever action was taken.

        Args:
            benefit: Waits that acting avoided or would have avoided, in units of the typical origin
                latency. 0 if acting failed or would have failed.
            latency_s: The waiting time that a success avoids.
        """
        reward = benefit if benefit > 0 else -min(choice.price, self.decision.price_max)
        if choice.baseline_acts:
            self._baseline.add(reward)
        if choice.learned_acts:
            self._learned.add(reward)
        if choice.acts:
            self._chosen.add(reward)
        if benefit > 0 and self._is_own(choice):
            self._saved_s += latency_s if choice.acts else -latency_s
        self._samples += 1
        if self.policy == "learned":
            self._learned_samples += 1
        self._update_recent_gain(choice, reward)
        if self._samples % self._curve_step == 0:
            self._extend_curve()
        self.network.add_sample(choice.features, choice.prior, benefit)
        is_due = self._samples % UPDATE_SAMPLES == 0 and self.mode in ("auto", "learned")
        if is_due and self.has_spare_cpu():
            self._update()

    def status(self) -> LearnerStatus:
        """Return a snapshot of the scores and the learning curve."""
        return LearnerStatus(
            name=self.decision.name,
            policy=self.policy,
            samples=self._samples,
            learned_samples=self._learned_samples,
            updates=self.network.updates,
            recent_gain=self._gain.mean,
            saved_s=self._saved_s,
            baseline=replace(self._baseline),
            learned=replace(self._learned),
            chosen=replace(self._chosen),
            curve=tuple(self._curve),
        )

    def export(self) -> dict[str, Any]:
        """Return the weights and the recent score as JSON data."""
        return {
            "version": self.decision.version,
            "updates": self.network.updates,
            "gain": self._gain.total,
            "gain_samples": self._gain.samples,
            "weights": self.network.get_weights(),
        }

    def restore(self, state: Any) -> None:
        """Continue from the result of `export`.

        Raises:
            ValueError: `state` is malformed or is for other features. Nothing was changed.
        """
        try:
            if state["version"] != self.decision.version:
                raise ValueError(
                    f"got version {state['version']!r}, expected {self.decision.version}"
                )
            gain, gain_samples = float(state["gain"]), float(state["gain_samples"])
            if not isfinite(gain + gain_samples):
                raise ValueError("the score is not a finite number")
            self.network.set_weights(state["weights"], state["updates"])
        except (KeyError, TypeError, OverflowError) as error:
            raise ValueError(f"missing or malformed field: {error}") from error
        self._gain = RecentGain(gain, gain_samples)

    def _compute_log_odds_min(self, price: float, *, baseline_acts: bool) -> float:
        """Return the log odds of success above which the network acts."""
        return log(price) + self.decision.margin * (-2 if baseline_acts else 1)

    def _is_own(self, choice: Choice) -> bool:
        """Whether neither the baseline nor an untrained network would have taken the action."""
        log_odds_min = self._compute_log_odds_min(choice.price, baseline_acts=choice.baseline_acts)
        untrained_acts = choice.prior > log_odds_min
        return choice.acts not in (choice.baseline_acts, untrained_acts)

    def _update_recent_gain(self, choice: Choice, reward: float) -> None:
        """Add the difference between the rewards of both policies, and let older ones decay."""
        learned_reward = reward if choice.learned_acts else 0.0
        baseline_reward = reward if choice.baseline_acts else 0.0
        self._gain.add(learned_reward - baseline_reward)

    def _update(self) -> None:
        self.network.update(self.network.draw_batch())

    def _extend_curve(self) -> None:
        point = CurvePoint(self._samples, self._baseline.reward, self._learned.reward)
        self._curve.append(point)
        if len(self._curve) == CURVE_POINTS_MAX:
            self._curve = self._curve[1::2]
            self._curve_step *= 2
