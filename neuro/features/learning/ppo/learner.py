"""Learns a yes-or-no caching decision online with PPO, and uses it while it beats a fixed rule.

An example is whether to revalidate an object before it expires. The fixed rule is the *baseline
policy*, and to *act* is to choose yes.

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
"""The number of decision outcomes that are collected between two training updates of a policy's
network. An update takes about 1 ms.
"""
CURVE_POINTS_MAX: Final = 64

Mode = Literal["auto", "baseline", "learned", "frozen"]
"""Whether the learned policy or the hand-written baseline makes a decision.

`auto` selects the one with the higher recent reward. `learned` and `baseline` always select that
one. `frozen` selects the learned policy too. The network is not trained with `frozen` or
`baseline`.
"""


class Decision(NamedTuple):
    """The definition of a yes-or-no caching decision that a node learns, such as whether to serve
    an expired object: the inputs of its network, and when that may replace the hand-written policy.
    """

    name: str
    feature_count: int
    """The number of inputs of the decision's neural network, at most 64. Their values should be of
    order 1; the network clamps them to -16 to 16.
    """
    price_min: float
    price_max: float
    """`price_min` and `price_max` bound the cost of a wrong action, such as a wasted refresh, for
    which the policy is trained. The unit is the benefit of avoiding one client's wait for the
    origin.
    """
    version: int = 1
    """The version of the network's inputs. Increment it when their meaning changes, so that nodes
    discard the weights that they have saved.
    """
    title: str = ""
    baseline: str = ""
    """`title` and `baseline` are the names of the decision and of its hand-written policy, as the
    dashboard shows them.
    """
    tolerance: float = 0.0
    """How far the learned policy's recent reward may trail that of the hand-written baseline before
    the baseline takes over.

    Both scores start at 0, so with a positive tolerance, the learned policy decides from the start.
    With 0, it must first get a higher reward than the baseline.
    """
    margin: float = 0.0
    """How confident the network must be to overrule the hand-written baseline policy, in log odds.

    An action, such as a refresh, breaks even at certain odds of success. If the baseline would not
    act, the network acts only if its log odds exceed that point by this margin. If the baseline
    would act, the network prevents that only if they are twice as far below, because a missing
    action may make a client wait.
    """


class Choice(NamedTuple):
    """What the learned and the hand-written policy each chose in one case, such as whether to
    refresh an object, with the inputs. The caller keeps it until the outcome is known, to score
    both.
    """

    features: Sequence[float]
    prior: float
    price: float
    baseline_acts: bool
    learned_acts: bool
    acts: bool
    """Whether the action is really taken: the choice of whichever policy, learned or hand-written,
    currently decides.
    """


@dataclass(slots=True)
class Score:
    """How often the actions of one caching policy have succeeded and failed, and their total
    reward.
    """

    successes: int = 0
    failures: int = 0
    """The actions of the policy that did not avoid a wait, such as a refresh of an object that was
    not requested again. `successes` counts the other actions.
    """
    reward: float = 0.0

    def add(self, reward: float) -> None:
        """Add the reward of one action that the policy chose. A positive reward counts as a
        success, and any other as a failure.
        """
        self.reward += reward
        if reward > 0:
            self.successes += 1
        else:
            self.failures += 1


class CurvePoint(NamedTuple):
    """A point of the learning curve: the total rewards of the hand-written and of the learned
    policy after `samples` outcomes.
    """

    samples: int
    baseline: float
    learned: float


@dataclass(frozen=True, slots=True)
class LearnerStatus:
    """Snapshot of how a learned caching policy compares with its hand-written baseline.

    All fields except `updates` and `recent_gain` count from the node's start.
    """

    name: str
    policy: PolicyName
    """Which policy currently decides: the hand-written baseline, the trained network, or the
    network before its first training update.
    """
    samples: int
    learned_samples: int
    """The number of decisions whose outcome became known while the trained network, and not the
    hand-written baseline, was deciding.
    """
    updates: int
    recent_gain: float
    """Recent reward of the learned policy minus that of the baseline, per outcome."""
    saved_s: float
    """The time that clients did not wait for the origin thanks to training; negative if they waited
    longer.

    It counts only the choices that neither the hand-written baseline nor an untrained network would
    have made.
    """
    baseline: Score
    learned: Score
    chosen: Score
    """The score of the actions that were really taken, whether the learned or the hand-written
    policy chose them.
    """
    curve: tuple[CurvePoint, ...]
    """The total rewards of the learned and the hand-written policy over time: at most 64 evenly
    spaced points, oldest first.
    """


class Learner:
    """Learns one yes-or-no caching decision online, such as whether to refresh an object, and lets
    the network decide while it scores better than the hand-written baseline.

    Memory is fixed: 16,384 samples of 4 bytes per network input. Call `decide` and `observe` from
    one thread; `status` and `export` may be called from another.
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
        """Returns whether there is CPU time to train the network. If not, a training update that is
        due is skipped.
        """
        self.unused_reason = ""
        """Why this learned policy has no effect on the node, for example because no site may serve
        stale responses. It is empty if the policy is used.
        """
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
        """Whether the neural network currently makes the decision, and not the hand-written
        baseline.
        """
        if self.mode == "auto":
            return self._gain.total + self.decision.tolerance > 0
        return self.mode != "baseline"

    @property
    def policy(self) -> PolicyName:
        """Which policy currently decides: "baseline" for the hand-written one, "learned" for the
        network, or "untrained" for the network before its first training update.
        """
        if not self.is_learned_active:
            return "baseline"
        return "learned" if self.network.updates else "untrained"

    def decide(
        self, features: Sequence[float], prior: float, price: float, *, baseline_acts: bool
    ) -> Choice:
        """Decide whether to act, for example to refresh an object, and record what the learned and
        the hand-written policy would each do. This has no side effects.

        Args:
            prior: Log odds of success as estimated without learning, which the network corrects.
            price: Cost of a failed action, in client waits. Positive; infinity forbids acting.
            baseline_acts: Whether the hand-written policy would act.
        """
        log_odds_min = self._compute_log_odds_min(price, baseline_acts=baseline_acts)
        learned_acts = self.network.log_odds(features, prior) > log_odds_min
        acts = learned_acts if self.is_learned_active else baseline_acts
        return Choice(features, prior, price, baseline_acts, learned_acts, acts)

    def observe(self, choice: Choice, benefit: float, latency_s: float = 0.0) -> None:
        """Score the learned and the hand-written policy on the outcome of an earlier decision, and
        use it as a training sample.

        Call this whether or not the action, such as a refresh, was taken.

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
        """Return a snapshot of the rewards of the learned and the hand-written policy, in total and
        over time.
        """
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
        """Return the network's weights, and its recent score against the hand-written policy, as
        JSON data to save across a restart.
        """
        return {
            "version": self.decision.version,
            "updates": self.network.updates,
            "gain": self._gain.total,
            "gain_samples": self._gain.samples,
            "weights": self.network.get_weights(),
        }

    def restore(self, state: Any) -> None:
        """Load the network's weights and its recent score, as `export` has returned them.

        Raises:
            ValueError: `state` is malformed or is for other network inputs. Nothing was changed.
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
        """Return the log odds of success that the network must predict to choose the action.

        This is the break-even point for a failure that costs `price`, shifted in favor of what the
        hand-written policy would do.
        """
        return log(price) + self.decision.margin * (-2 if baseline_acts else 1)

    def _is_own(self, choice: Choice) -> bool:
        """Whether a choice is due to training: both the hand-written policy and an untrained
        network would have chosen the opposite.
        """
        log_odds_min = self._compute_log_odds_min(choice.price, baseline_acts=choice.baseline_acts)
        untrained_acts = choice.prior > log_odds_min
        return choice.acts not in (choice.baseline_acts, untrained_acts)

    def _update_recent_gain(self, choice: Choice, reward: float) -> None:
        """Add one outcome to the decaying sum of the learned policy's reward minus that of the
        hand-written one. That sum determines which of them decides.
        """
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
