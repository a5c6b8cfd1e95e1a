"""Gives the engine its eviction goal and weights, and compares the actor with the formula.

Once the cache is full, the engine records the requests for a sample of the keys. Two small
simulated caches replay them, one with the policy in effect and one with the formula. The difference
in waiting time, scaled up to all keys, is what the Learning page shows. The same sample is the
input of fine-tuning.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.storage.atomic_files import replace_file
from neuro.errors import InvalidArgument
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from neuro.config import Config
    from neuro.telemetry.schemas.tuning import DecisionSavings, EvictionPolicy

_log = logging.getLogger("neuro.learning")

FILE_NAME: Final = "eviction.f32"
SAMPLED_OBJECTS: Final = 4_096
"""The sample is chosen so that at most this many of the cached objects belong to it."""
REPLAYED_MAX: Final = 16_384
"""Sampled requests per call of `compare`, which takes about 2 µs for each."""
_WEIGHTS_BYTES_MAX: Final = 1 << 16
_US_PER_S: Final = 1_000_000


class _Comparison:
    """The simulated caches for one key in `2**shift`."""

    def __init__(self, slab: native.Slab, shift: int, used_bytes: int) -> None:
        self.shift = shift
        self.capacity_bytes = used_bytes >> shift
        self.first = self.cursor = slab.start_sample(shift)
        self.active = native.Simulator(self.capacity_bytes)
        self.baseline = native.Simulator(self.capacity_bytes)

    def replay(self, requests: bytearray, goal: str, weights: bytes | None) -> float:
        """Replay requests, and return the seconds that `weights` have saved on all keys."""
        saved_us = 0
        for simulator, own, sign in ((self.active, weights, -1), (self.baseline, None, 1)):
            before_us = simulator.totals()["waited_us"]
            simulator.set_policy(goal, own)
            simulator.run(requests)
            saved_us += sign * (simulator.totals()["waited_us"] - before_us)
        return (saved_us << self.shift) / _US_PER_S


class EvictionService:
    """The eviction policy of a node. All methods must be called on the event loop."""

    def __init__(self, config: Config, slab: native.Slab) -> None:
        self._slab = slab
        self._file = config.node.data_dir / FILE_NAME
        self._comparison: _Comparison | None = None
        self._saved_s = 0.0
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
        """The weights of the actor that decides, or None if the formula does."""
        return self._weights if self.is_enabled else None

    @property
    def sampled_count(self) -> int:
        """The number of requests that have been sampled since the node started."""
        return 0 if self._comparison is None else self._comparison.cursor

    async def compare(self) -> None:
        """Start the sample if the cache is full, and replay its new requests."""
        if self._slab.closed or not (state := self._slab.eviction())["has_been_full"]:
            return
        shift = (max(0, state["object_count"] - 1) // SAMPLED_OBJECTS).bit_length()
        comparison = self._comparison
        if comparison is None or abs(shift - comparison.shift) > 1:
            comparison = self._comparison = _Comparison(self._slab, shift, state["used_bytes"])
        requests, comparison.cursor = self._slab.read_sample(comparison.cursor, REPLAYED_MAX)
        if requests and self.weights is not None:
            replay = partial(comparison.replay, requests, self.goal, self.weights)
            self._saved_s += await finish_in_thread(replay)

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
        await finish_in_thread(partial(replace_file, self._file, weights))
        self._weights, self.is_fine_tuned, self.load_error = weights, True, ""
        self._apply()

    def describe(self) -> EvictionPolicy:
        """Return the policy in effect and its decisions as JSON data."""
        state, weights = self._slab.eviction(), "fine-tuned" if self.is_fine_tuned else "pretrained"
        return {
            "goal": self.goal,
            "policy": "formula" if self.weights is None else f"PPO, {weights}",
            "leases": sum(state["lease_counts"][1:]),
            "releases": state["lease_counts"][0],
            "not_admitted": state["refusal_count"],
        }

    def describe_savings(self) -> DecisionSavings:
        """Return the waiting time that the actor has saved, compared with the formula."""
        state = self._slab.eviction()
        is_full = state["has_been_full"]
        return {
            "name": "eviction",
            "title": "Admission and eviction",
            "baseline": "GDSF with fetch times",
            "decisions": sum(state["lease_counts"]) + state["refusal_count"],
            "saved_s": round(self._saved_s, 3),
            "is_active": self.weights is not None,
            "note": self.load_error or ("" if is_full else "no effect until the cache is full"),
        }

    def _apply(self) -> None:
        if not self._slab.closed:
            self._slab.set_policy(self.goal, self.weights)

    def _load(self) -> bytes | None:
        try:
            with self._file.open("rb") as file:
                _check(weights := file.read(_WEIGHTS_BYTES_MAX))
        except FileNotFoundError:
            return native.pretrained_eviction_weights()
        except (OSError, InvalidArgument) as error:
            reason = error.strerror if isinstance(error, OSError) else error.message
            self.load_error = f"cannot load `{FILE_NAME}`, so the formula decides: {reason}"
            _log.warning("eviction weights ignored", extra={"reason": reason})
            return None
        self.is_fine_tuned = True
        return weights


def _check(weights: bytes) -> None:
    native.Simulator(0).set_policy("latency", weights)
