"""Request traces for the engine's cache simulator, as NumPy arrays."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple

import numpy as np

from neuro import native

if TYPE_CHECKING:
    from numpy.typing import NDArray

REQUEST: Final[np.dtype[np.void]] = np.dtype(
    [
        ("hash", "u8"),
        ("bytes", "u8"),
        ("wall_s", "u4"),
        ("lifetime_s", "u4"),
        ("fetch_time_us", "u4"),
        ("kind", "u2"),
        ("client", "u2"),
    ]
)
"""Mirrors `nc_cache_request` in zig/include/neurocache.h."""
IS_PAGE: Final = 1
HAS_QUERY: Final = 2
"""The bits of `kind`."""

Goal = Literal["hits", "bytes", "latency"]
type Trace = NDArray[np.void]
"""An array of `REQUEST`, in the order of time."""


class Scenario(NamedTuple):
    """A trace, and the cache that receives it."""

    requests: Trace
    capacity_bytes: int
    goal: Goal = "latency"


def count_distinct_bytes(requests: Trace) -> int:
    """Return the size of a cache that would hold all requested objects."""
    _, first = np.unique(requests["hash"], return_index=True)
    return int(requests["bytes"][first].sum())


def simulate(scenario: Scenario, weights: bytes | None) -> NDArray[np.bool_]:
    """Return for each request whether it is a hit. Without weights, the formula decides."""
    simulator = native.Simulator(scenario.capacity_bytes)
    simulator.set_policy(scenario.goal, weights)
    hits: NDArray[np.uint8] = np.zeros(len(scenario.requests), np.uint8)
    simulator.run(scenario.requests.view(np.uint8).data, hits.data)
    return hits.view(np.bool_)


def compute_costs(requests: Trace, goal: Goal) -> NDArray[np.float64]:
    """Return what missing each request costs."""
    fetch_times_us = requests["fetch_time_us"].astype(np.float64)
    mean_waits: NDArray[np.float64] = fetch_times_us / max(fetch_times_us.mean(), 1)
    sizes = requests["bytes"].astype(np.float64)
    return native.compute_miss_cost(goal, np.ones(len(requests)), mean_waits, sizes)
