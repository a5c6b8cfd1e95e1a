"""Request traces for the engine's cache simulator, as NumPy arrays."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import numpy as np

from neuro import native
from neuro.abi import constants

if TYPE_CHECKING:
    from numpy.typing import NDArray

REQUEST: Final[np.dtype[np.void]] = np.dtype(constants.CACHE_REQUEST.describe_dtype())
"""The NumPy type of one request in a trace for the cache simulator."""
IS_PAGE: Final = constants.RequestKindFlag.IS_PAGE
HAS_QUERY: Final = constants.RequestKindFlag.HAS_QUERY
"""`IS_PAGE` and `HAS_QUERY` are the bits of the field `kind` in a simulated request: whether the
object is a page, and whether its URL has a query string.
"""

Goal = Literal["hits", "bytes", "latency"]
type Trace = NDArray[np.void]
"""The requests for the cache simulator to replay: an array of `REQUEST` records, oldest first."""


class Scenario(NamedTuple):
    """The input of one cache simulation: the requests, the size of the cache, and whether eviction
    optimizes latency, hits or bytes.
    """

    requests: Trace
    capacity_bytes: int
    goal: Goal = "latency"


def count_distinct_bytes(requests: Trace) -> int:
    """Return the size of a cache that would hold all requested objects."""
    _, first = np.unique(requests["hash"], return_index=True)
    return int(requests["bytes"][first].sum())


def simulate(scenario: Scenario, weights: bytes | None) -> NDArray[np.bool_]:
    """Replay a request trace in a simulated cache, and return for each request whether it is a hit.

    `weights` are those of the learned eviction policy. With None, the fixed formula decides.
    """
    simulator = native.Simulator(scenario.capacity_bytes)
    simulator.set_policy(scenario.goal, weights)
    hits: NDArray[np.uint8] = np.zeros(len(scenario.requests), np.uint8)
    simulator.run(scenario.requests.view(np.uint8).data, hits.data)
    return hits.view(np.bool_)


def compute_costs(requests: Trace, goal: Goal) -> NDArray[np.float64]:
    """Return for each request of a trace what a cache miss would cost, given the goal of optimizing
    latency, hits or bytes.
    """
    fetch_times_us = requests["fetch_time_us"].astype(np.float64)
    mean_waits: NDArray[np.float64] = fetch_times_us / max(fetch_times_us.mean(), 1)
    sizes = requests["bytes"].astype(np.float64)
    return native.compute_miss_cost(goal, np.ones(len(requests)), mean_waits, sizes)
