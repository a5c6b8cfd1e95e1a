"""Configures the engine's eviction policy, and checks that the learned one beats a fixed formula.

The learned policy is a network, the *actor*, and the formula is GDSF. Once the cache is full, the
engine records the requests for a sample of the keys. Two small simulated caches replay them, one
with the actor and one with the formula. The node uses the formula while that is clearly better. The
dashboard's Learning page shows the difference in waiting time, scaled up to all keys. The same
sample is the input of fine-tuning.
"""

from __future__ import annotations

import hashlib
import logging
import math
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.config.data_files import EVICTION_WEIGHTS
from neuro.errors import InvalidArgument
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from neuro.config import Config
    from neuro.features.learning.status.policy import DecisionSavings, EvictionPolicy

_log = logging.getLogger("neuro.learning")

"""The file in the data directory that holds the fine-tuned weights of the eviction policy, followed
by their SHA-256 digest.
"""
SAMPLED_OBJECTS: Final = 4_096
"""Eviction policies are compared by simulating the requests for a sample of the cache keys. The
sample is chosen so that at most this many of the cached objects belong to it.
"""
REPLAYED_MAX: Final = 16_384
"""The most requests that one call of `compare` replays in the simulated caches that evaluate the
eviction policy. Each takes about 2 µs.
"""
WINDOW_REQUESTS: Final = 40_000
"""The number of recent sampled requests over which the learned eviction policy is compared with the
fixed formula. The first comparison is made after half as many.
"""
LOSS_MAX: Final = 0.02
"""The fixed eviction formula takes over if misses cost this fraction more with the learned policy.
The learned policy returns once its misses no longer cost more at all.
"""
STANDARD_ERRORS_MIN: Final = 3
"""The learned eviction policy is replaced by the fixed formula only if it is worse by this many
standard errors, because a few misses of large objects can cause a difference by chance. The usual 2
would be too few for a test that is repeated every second.
"""
BLOCK_REQUESTS: Final = 250
"""The two eviction policies are compared on blocks of at most this many sampled requests. The
differences per block give the standard error of the comparison.
"""
_DIGEST_BYTES: Final = 32
_US_PER_S: Final = 1_000_000


class _Comparison:
    """Two simulated caches, one with the learned eviction policy and one with the fixed formula.

    Both replay the requests for one in `2**shift` keys, and are smaller than the real cache by that
    factor.
    """

    def __init__(self, slab: native.Slab, shift: int, used_bytes: int) -> None:
        self.shift = shift
        self.capacity_bytes = used_bytes >> shift
        self.first = self.cursor = slab.start_sample(shift)
        self._actor = native.Simulator(self.capacity_bytes)
        self._formula = native.Simulator(self.capacity_bytes)
        self._actor_cost = self._formula_cost = self._request_count = 0.0
        self._variance = 0.0  # Of the difference between the two costs.

    @property
    def loss(self) -> float | None:
        """How much more the recent misses cost with the learned eviction policy than with the fixed
        formula: 0.02 means 2% more. None until enough requests have been simulated.
        """
        is_known = self._request_count >= WINDOW_REQUESTS / 2 and self._formula_cost > 0
        return self._actor_cost / self._formula_cost - 1 if is_known else None

    @property
    def is_significant(self) -> bool:
        """Whether the miss costs of the learned eviction policy and of the fixed formula differ by
        more than chance would explain.
        """
        difference = abs(self._actor_cost - self._formula_cost)
        return difference > STANDARD_ERRORS_MIN * math.sqrt(self._variance)

    def replay(self, requests: bytearray, goal: str, weights: bytes) -> float:
        """Replay sampled requests in both simulated caches, and return the seconds of waiting that
        the learned eviction policy has saved over the formula, scaled up from the sample to all
        keys.
        """
        block_bytes = BLOCK_REQUESTS * native.CACHE_REQUEST_BYTES
        saved_s = 0.0
        for start in range(0, len(requests), block_bytes):
            saved_s += self._replay_block(requests[start : start + block_bytes], goal, weights)
        return saved_s

    def _replay_block(self, requests: bytearray, goal: str, weights: bytes) -> float:
        count = len(requests) // native.CACHE_REQUEST_BYTES
        actor_cost, actor_us = _replay(self._actor, requests, goal, weights)
        formula_cost, formula_us = _replay(self._formula, requests, goal, None)
        kept = math.exp(-count / WINDOW_REQUESTS)
        self._actor_cost = kept * self._actor_cost + actor_cost
        self._formula_cost = kept * self._formula_cost + formula_cost
        self._variance = kept**2 * self._variance + (actor_cost - formula_cost) ** 2
        self._request_count += count
        key_ratio = 1 << self.shift  # Of all keys to the sampled ones.
        return (formula_us - actor_us) * key_ratio / _US_PER_S


def _replay(
    simulator: native.Simulator, requests: bytearray, goal: str, weights: bytes | None
) -> tuple[float, int]:
    """Replay requests in a simulated cache. Return what their misses cost under `goal`, and how
    long they waited for the origin, in µs. Without `weights`, the fixed eviction formula decides.
    """
    before = simulator.totals()
    simulator.set_policy(goal, weights)
    simulator.run(requests)
    after = simulator.totals()
    misses = after["misses"] - before["misses"]
    waited_us = after["waited_us"] - before["waited_us"]
    missed_bytes = after["missed_bytes"] - before["missed_bytes"]
    mean_fetch_us = max(1, after["fetch_time_us"]) / after["requests"]
    cost = native.compute_miss_cost(goal, misses, waited_us / mean_fetch_us, missed_bytes)
    return cost, waited_us


class EvictionService:
    """Gives the engine the weights of the learned eviction policy, and switches to a fixed formula
    while simulations show that to be better. All methods must be called on the event loop.
    """

    def __init__(self, config: Config, slab: native.Slab) -> None:
        self._slab = slab
        self._file = EVICTION_WEIGHTS.locate(config.node.data_dir)
        self._comparison: _Comparison | None = None
        self._saved_s = 0.0
        self._is_losing = False
        saved = EVICTION_WEIGHTS.load(self._file, _decode)
        self.is_fine_tuned = saved is not None
        self._weights = saved or native.pretrained_eviction_weights()
        self.configure(config)

    def configure(self, config: Config) -> None:
        """Apply the configured goal of eviction (latency, hits or bytes), and whether the learned
        policy may be used.
        """
        self.goal = config.policy.goal
        self.is_enabled = config.policy.online_learning
        self._apply()

    @property
    def weights(self) -> bytes | None:
        """The weights of the learned eviction policy, or None if the saved ones are invalid or
        `policy.online_learning` is off.
        """
        return self._weights if self.is_enabled else None

    @property
    def is_actor_in_effect(self) -> bool:
        """Whether the learned policy currently decides what the cache evicts, and not the fixed
        formula.
        """
        return self.weights is not None and not self._is_losing

    @property
    def sampled(self) -> range:
        """The sequence numbers of the requests in the current sample for evaluating eviction.

        The numbers count all requests that the node has sampled, so they show how many are new.
        """
        comparison = self._comparison
        return range(0) if comparison is None else range(comparison.first, comparison.cursor)

    async def compare(self) -> None:
        """Simulate the newly sampled requests with the learned eviction policy and with the fixed
        formula, and choose which one the real cache uses. Sampling starts once the cache has been
        full.
        """
        if self._slab.closed:
            return
        state = self._slab.eviction()
        if not state["has_been_full"]:
            return
        shift = _choose_shift(state["object_count"])
        if self._comparison is None or abs(shift - self._comparison.shift) > 1:
            self._comparison = _Comparison(self._slab, shift, state["used_bytes"])
        comparison = self._comparison
        requests, comparison.cursor = self._slab.read_sample(comparison.cursor, REPLAYED_MAX)
        if not requests or self.weights is None:
            return
        replay = partial(comparison.replay, requests, self.goal, self.weights)
        saved_s = await finish_in_thread(replay)
        if self.is_actor_in_effect:
            self._saved_s += saved_s
        self._choose_policy(comparison)

    def read_sample(self) -> tuple[bytearray, int]:
        """Return the latest requests for a sample of the cache keys, to train the eviction policy,
        and the cache size in bytes that is in proportion to that sample.
        """
        if (comparison := self._comparison) is None:
            return bytearray(), 0
        requests, _ = self._slab.read_sample(comparison.first, native.SAMPLE_REQUESTS_MAX)
        return requests, comparison.capacity_bytes

    async def activate(self, weights: bytes) -> None:
        """Save fine-tuned weights for the eviction policy, and use them from now on, also after a
        restart.

        Raises:
            InvalidArgument: The weights are invalid.
            OSError: They could not be saved.
        """
        _check(weights)
        data = weights + hashlib.sha256(weights).digest()
        await finish_in_thread(partial(EVICTION_WEIGHTS.write, self._file, data))
        self._weights = weights
        self.is_fine_tuned = True
        self._apply()

    def describe(self) -> EvictionPolicy:
        """Return which eviction policy is in use, learned or fixed, and how often it has kept,
        released and rejected objects, as JSON data.
        """
        state = self._slab.eviction()
        weights = "fine-tuned" if self.is_fine_tuned else "pretrained"
        return {
            "goal": self.goal,
            "policy": f"PPO, {weights}" if self.is_actor_in_effect else "formula",
            "leases": sum(state["lease_counts"][1:]),
            "releases": state["lease_counts"][0],
            "not_admitted": state["rejection_count"],
        }

    def describe_savings(self) -> DecisionSavings:
        """Return the client waiting time that the learned eviction policy has saved compared with
        the fixed formula, as JSON data. It is estimated by simulation.
        """
        state = self._slab.eviction()
        note = "" if state["has_been_full"] else "no effect until the cache is full"
        if self._is_losing:
            note = "the baseline is better on the current traffic, and decides"
        return {
            "name": "eviction",
            "title": "Admission and eviction",
            "baseline": "Keep small, popular and slow objects (GDSF)",
            "decisions": sum(state["lease_counts"]) + state["rejection_count"],
            "saved_s": round(self._saved_s, 3),
            "is_active": self.is_actor_in_effect,
            "note": note,
        }

    def _choose_policy(self, comparison: _Comparison) -> None:
        """Switch to the fixed eviction formula if misses cost significantly more with the learned
        policy, by over `LOSS_MAX`. Switch back once they no longer cost more at all.
        """
        if (loss := comparison.loss) is None:
            return
        is_clearly_worse = loss > LOSS_MAX and comparison.is_significant
        is_losing = loss > 0 if self._is_losing else is_clearly_worse
        if is_losing != self._is_losing:
            self._is_losing = is_losing
            self._apply()
            _log.info("eviction policy changed", extra={"policy": self.describe()["policy"]})

    def _apply(self) -> None:
        if not self._slab.closed:
            self._slab.set_policy(self.goal, self.weights if self.is_actor_in_effect else None)


def _choose_shift(object_count: int) -> int:
    """Return the smallest `n` for which a sample of one in `2**n` cache keys has at most
    `SAMPLED_OBJECTS` of the cached objects.
    """
    return (max(0, object_count - 1) // SAMPLED_OBJECTS).bit_length()


def _decode(data: bytes) -> bytes:
    weights, digest = data[:-_DIGEST_BYTES], data[-_DIGEST_BYTES:]
    if hashlib.sha256(weights).digest() != digest:
        raise InvalidArgument("the checksum does not match")
    _check(weights)
    return weights


def _check(weights: bytes) -> None:
    native.Simulator(0).set_policy("latency", weights)
