"""Random request traces on which the *actor*, the network that decides eviction, is pretrained.

Every trace draws its own parameters from wide ranges, so the actor cannot rely on any of them, and
has to read the traffic from its features. A trace has up to four kinds of objects: pages and files,
with and without a query. Each kind mixes four patterns:

- Stable popularity that follows Zipf's law, sometimes with a uniform part.
- Objects that are popular for a while after they appear (Traverso et al., "Temporal Locality in
  Today's Content Caching", CCR 2013).
- Objects that are requested once, as by a crawler, either all the time or during one scan.
- Repeated requests shortly after a first one, as in a session.

Some kinds are polled at regular intervals instead. Some change suddenly: a release replaces their
objects by new ones of another size, or a burst makes new objects look popular for a moment.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from neuro.features.learning.eviction.traces import IS_PAGE, REQUEST, Scenario, count_distinct_bytes

if TYPE_CHECKING:
    from numpy.random import Generator
    from numpy.typing import NDArray

    from neuro.features.learning.eviction.traces import Goal, Trace

_START_S: Final = 1_700_000_000
_SCAN_SHARE: Final = 0.25
_POLLING_SHARE: Final = 0.1
_RELEASE_SHARE: Final = 0.05
_BURST_SHARE: Final = 0.02
_TIME_STEPS: Final = 1 << 30
"""While a request trace is being generated, its times are integers from 0 to this number. They are
scaled to Unix times in `wall_s` once the trace is sorted.
"""
_GOALS: Final[tuple[Goal, ...]] = ("latency", "latency", "latency", "hits", "bytes")


def draw_scenario(random: Generator, *, may_change: bool = False) -> Scenario:
    """Generate a random training scenario for the eviction policy: a request trace, a cache size of
    0.5% to 40% of its distinct bytes, and whether to optimize latency, hits or bytes.

    Args:
        may_change: Whether the traffic may change suddenly, as when a release replaces objects or
            new objects get a short burst of requests.
    """
    count = _draw_log_uniform(random, 8e3, 6e4)
    shares = random.dirichlet((0.5, 0.6, 0.08, 0.15))  # Of each kind of object.
    duration_s = count / _draw_log_uniform(random, 0.03, 30)
    requests = np.concatenate(
        [
            _draw_kind(random, kind, int(share * count) + 1, may_change=may_change)
            for kind, share in enumerate(shares)
        ]
    )
    requests = requests[np.argsort(requests["wall_s"], kind="stable")]
    requests["wall_s"] = _START_S + requests["wall_s"] / _TIME_STEPS * duration_s
    capacity = count_distinct_bytes(requests) * _draw_log_uniform(random, 0.005, 0.4)
    return Scenario(requests, int(capacity), _GOALS[random.integers(len(_GOALS))])


def _draw_kind(random: Generator, kind: int, count: int, *, may_change: bool) -> Trace:
    """Generate about `count` random requests for one kind of object, such as pages without a query
    string, in no particular order.
    """
    objects, times = _draw_accesses(random, count, may_change=may_change)
    requests = _draw_properties(random, kind, objects)
    requests["wall_s"] = times * _TIME_STEPS
    if may_change and random.random() < _RELEASE_SHARE:
        is_new = times > random.uniform(0.2, 0.8)
        requests["hash"][is_new] += 1
        requests["bytes"][is_new] = requests["bytes"][is_new] * _draw_log_uniform(random, 0.1, 10)
    return requests


def _draw_accesses(
    random: Generator, count: int, *, may_change: bool
) -> tuple[NDArray[np.int64], NDArray[np.float64]]:
    """Generate about `count` random requests, as an array of object numbers and an array of times.

    The times are fractions of the trace's duration, from 0 to 1.
    """
    repeat_probability = random.uniform(0, 0.7) ** 2
    draw = _draw_polls if random.random() < _POLLING_SHARE else _draw_visits
    objects, times = draw(random, int(count * (1 - repeat_probability)) + 1)
    delay = _draw_log_uniform(random, 1e-4, 2e-2)
    objects, times = _add_repeats(random, objects, times, repeat_probability, delay)
    if may_change and random.random() < _BURST_SHARE:
        objects, times = _add_burst(random, objects, times)
    is_inside = (times >= 0) & (times < 1)
    return objects[is_inside], times[is_inside]


def _draw_properties(random: Generator, kind: int, objects: NDArray[np.int64]) -> Trace:
    """Turn a sequence of object numbers into trace records, by giving each object a random key
    hash, size, TTL and origin fetch time.
    """
    _, objects, counts = np.unique(objects, return_inverse=True, return_counts=True)

    # Popular objects tend to be smaller on some sites, and larger on others.
    median_bytes = _draw_log_uniform(random, 3e3, 4e4 if kind & IS_PAGE else 2e5)
    sizes = median_bytes * random.lognormal(0, random.uniform(0, 2.2), len(counts))
    sizes = 512 + sizes * counts ** random.uniform(-0.3, 0.2)
    generation_us = _draw_log_uniform(random, 2e4, 1e6) if kind & IS_PAGE else 0
    fetch_us = 20_000 + sizes / 10 + generation_us * random.lognormal(0, 0.8, len(counts))

    requests: Trace = np.zeros(len(objects), REQUEST)
    requests["hash"] = random.integers(1, 1 << 63, len(counts))[objects]
    requests["bytes"] = sizes[objects]
    requests["lifetime_s"] = _draw_log_uniform(random, 60 if kind & IS_PAGE else 3e3, 3e6)
    noise = random.lognormal(0, random.uniform(0.1, 0.5), len(objects))
    requests["fetch_time_us"] = np.minimum(fetch_us[objects] * noise, 6e7)
    requests["kind"] = kind
    return requests


def _draw_visits(random: Generator, count: int) -> tuple[NDArray[np.int64], NDArray[np.float64]]:
    """Generate `count` independent requests with Zipf-like popularity, as an array of object
    numbers and an array of times. The times are fractions of the trace's duration, from 0 to 1.
    """
    object_count = int(count * _draw_log_uniform(random, 0.03, 3)) + 1
    ranks = np.arange(object_count) + _draw_log_uniform(random, 1, 30)
    zipf_exponent = random.uniform(0.6, 1.5) if random.random() < 0.9 else 0.2
    weights = ranks**-zipf_exponent
    uniform_weight = max(0, random.uniform(-0.5, 0.7))
    weights = weights / weights.sum() + uniform_weight / object_count
    objects: NDArray[np.int64] = np.repeat(
        np.arange(object_count), random.multinomial(count, weights / weights.sum())
    )
    times = random.random(count)

    # Some objects are popular only for a while after they appear.
    is_transient = random.random(object_count) < random.uniform(-0.4, 1)
    lifespans = _draw_log_uniform(random, 0.005, 0.5) * random.lognormal(0, 1.2, object_count)
    ages = lifespans[objects] * random.pareto(2, count)
    appearances = random.random(object_count)
    times = np.where(is_transient[objects], (appearances[objects] + ages) % 1, times)

    # Some requests are for objects that are requested only once.
    is_single = random.random(count) < random.uniform(0, 0.7) ** 2
    if random.random() < _SCAN_SHARE:
        length = random.uniform(0.05, 0.5)
        times[is_single] = random.uniform(0, 1 - length) + length * times[is_single]
    return np.where(is_single, object_count + np.arange(count), objects), times


def _draw_polls(random: Generator, count: int) -> tuple[NDArray[np.int64], NDArray[np.float64]]:
    """Generate requests from clients that poll each object at regular intervals, as an array of
    object numbers and an array of times.
    """
    rounds = _draw_log_uniform(random, 3, 100)
    object_count = int(count / rounds) + 1
    periods = random.lognormal(0, random.uniform(0, 1) ** 2, object_count) / rounds
    objects: NDArray[np.int64] = np.arange(count) % object_count
    phases = random.random(object_count)
    round_numbers: NDArray[np.int64] = np.arange(count) // object_count
    times = (round_numbers + phases[objects]) * periods[objects]
    return objects, times


def _add_repeats(
    random: Generator,
    objects: NDArray[np.int64],
    times: NDArray[np.float64],
    probability: float,
    median_delay: float,
) -> tuple[NDArray[np.int64], NDArray[np.float64]]:
    """Add repeated requests to a generated trace: with the given probability, each request is
    followed by another one for the same object, after a random delay.
    """
    spread = random.uniform(1, 2.5)
    all_objects, all_times = [objects], [times]
    while len(objects):
        is_repeated = random.random(len(objects)) < probability
        objects = objects[is_repeated]
        times = times[is_repeated] + median_delay * random.lognormal(0, spread, len(objects))
        all_objects.append(objects)
        all_times.append(times)
    return np.concatenate(all_objects), np.concatenate(all_times)


def _add_burst(
    random: Generator, objects: NDArray[np.int64], times: NDArray[np.float64]
) -> tuple[NDArray[np.int64], NDArray[np.float64]]:
    """Add a short burst to a generated trace: new objects that each get up to 32 requests in a row,
    and none afterward.
    """
    count = int(len(objects) * random.uniform(0.1, 0.5))
    requests_per_object = random.integers(2, 33)
    added = -1 - np.arange(count) // requests_per_object  # Existing objects are not negative.
    added_times = random.random() + np.linspace(0, _draw_log_uniform(random, 1e-3, 0.1), count)
    return np.concatenate([objects, added]), np.concatenate([times, added_times])


def _draw_log_uniform(random: Generator, low: float, high: float) -> float:
    return float(low * (high / low) ** random.random())
