"""Gives the engine its eviction goal and weights, and compares the actor with the formula.

Once the cache is full, the engine records the requests for a sample of the keys. Two small
simulated caches replay them, one with the actor and one with the formula. The node uses the formula
while that is clearly better. The difference in waiting time, scaled up to all keys, is what the
Learning page shows. The same sample is the input of fine-tuning.
"""

from __future__ import annotations

import hashlib
import logging
import math
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.errors import InvalidArgument
from neuro.util.atomic_files import replace_file
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from neuro.config import Config
    from neuro.features.learning.status.policy import DecisionSavings, EvictionPolicy

_log = logging.getLogger("neuro.learning")

FILE_NAME: Final = "eviction-weights"
"""The fine-tuned weights, followed by their SHA-256 digest."""
SAMPLED_OBJECTS: Final = 4_096
"""The sample is chosen so that at most this many of the cached objects belong to it."""
REPLAYED_MAX: Final = 16_384
"""Sampled requests per call of `compare`, which takes about 2 µs for each."""
WINDOW_REQUESTS: Final = 40_000
"""Sampled requests over which the policies are compared. Half as many suffice for a decision."""
LOSS_MAX: Final = 0.02
"""The formula takes over if the actor's miss cost is higher by this fraction. The actor returns
once its cost is no longer higher at all.
"""
STANDARD_ERRORS_MIN: Final = 3
"""The excess must also be this many standard errors, because a few misses of large objects can
cause it by chance. The usual 2 would be too few for a test that is repeated every second."""
BLOCK_REQUESTS: Final = 250
"""The standard error is estimated from blocks of at most this many sampled requests."""
_FILE_BYTES_MAX: Final = 1 << 16
_DIGEST_BYTES: Final = 32
_US_PER_S: Final = 1_000_000


class _Comparison:
    """The simulated caches for one key in `2**shift`."""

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
        """The actor's recent miss cost relative to the formula's, minus 1. None if unknown."""
        is_known = self._request_count >= WINDOW_REQUESTS / 2 and self._formula_cost > 0
        return self._actor_cost / self._formula_cost - 1 if is_known else None

    @property
    def is_significant(self) -> bool:
        """Whether the difference between the two costs is statistically significant."""
        difference = abs(self._actor_cost - self._formula_cost)
        return difference > STANDARD_ERRORS_MIN * math.sqrt(self._variance)

    def replay(self, requests: bytearray, goal: str, weights: bytes) -> float:
        """Replay requests, and return the seconds that the actor has saved on all keys."""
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
    """Replay requests, and return the cost and the waiting time in µs of their misses."""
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
    """The eviction policy of a node. All methods must be called on the event loop."""

    def __init__(self, config: Config, slab: native.Slab) -> None:
        self._slab = slab
        self._file = config.node.data_dir / FILE_NAME
        self._comparison: _Comparison | None = None
        self._saved_s = 0.0
        self._is_losing = False
        self.is_fine_tuned = False
        self.load_error = ""
        self._weights = self._load()
        self.configure(config)

    def configure(self, config: Config) -> None:
        """Apply the goal, and whether the actor may decide."""
        self.goal = config.policy.goal
        self.is_enabled = config.policy.online_learning
        self._apply()

    @property
    def weights(self) -> bytes | None:
        """The weights of the actor, or None if they are invalid or learning is off."""
        return self._weights if self.is_enabled else None

    @property
    def is_actor_in_effect(self) -> bool:
        """Whether the actor decides, and not the formula."""
        return self.weights is not None and not self._is_losing

    @property
    def sampled(self) -> range:
        """The positions of the current sample's requests among all that the node has sampled."""
        comparison = self._comparison
        return range(0) if comparison is None else range(comparison.first, comparison.cursor)

    async def compare(self) -> None:
        """Start the sample if the cache is full, replay its new requests, and choose the policy."""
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
        """Return the latest sampled requests, and the size of the cache that matches them."""
        if (comparison := self._comparison) is None:
            return bytearray(), 0
        requests, _ = self._slab.read_sample(comparison.first, native.SAMPLE_REQUESTS_MAX)
        return requests, comparison.capacity_bytes

    async def activate(self, weights: bytes) -> None:
        """Use fine-tuned weights from now on, also after a restart.

        Raises:
            InvalidArgument: The weights are invalid.
            OSError: They could not be saved.
        """
        _check(weights)
        data = weights + hashlib.sha256(weights).digest()
        await finish_in_thread(partial(replace_file, self._file, data))
        self._weights = weights
        self.is_fine_tuned = True
        self.load_error = ""
        self._apply()

    def describe(self) -> EvictionPolicy:
        """Return the policy in effect and its decisions as JSON data."""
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
        """Return the waiting time that the actor has saved, compared with the formula."""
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
            "note": self.load_error or note,
        }

    def _choose_policy(self, comparison: _Comparison) -> None:
        """Let the formula decide from a significant loss of `LOSS_MAX` until the loss is gone."""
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

    def _load(self) -> bytes | None:
        try:
            with self._file.open("rb") as file:
                weights = _decode(file.read(_FILE_BYTES_MAX))
        except FileNotFoundError:
            return native.pretrained_eviction_weights()
        except (OSError, InvalidArgument) as error:
            reason = error.strerror if isinstance(error, OSError) else error.message
            self.load_error = (
                f"cannot load `{FILE_NAME}` in the data directory, so the formula decides: "
                f"{reason}; delete the file and restart the node"
            )
            _log.warning("eviction weights ignored", extra={"reason": self.load_error})
            return None
        self.is_fine_tuned = True
        return weights


def _choose_shift(object_count: int) -> int:
    """Return the smallest shift at which at most `SAMPLED_OBJECTS` belong to the sample."""
    return (max(0, object_count - 1) // SAMPLED_OBJECTS).bit_length()


def _decode(data: bytes) -> bytes:
    weights, digest = data[:-_DIGEST_BYTES], data[-_DIGEST_BYTES:]
    if hashlib.sha256(weights).digest() != digest:
        raise InvalidArgument("the checksum does not match")
    _check(weights)
    return weights


def _check(weights: bytes) -> None:
    native.Simulator(0).set_policy("latency", weights)
