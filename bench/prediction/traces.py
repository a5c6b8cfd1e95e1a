"""Traces for the prediction benchmarks.

This module selects public logs, infers when their objects changed, and generates a synthetic blog.
Logs without timestamps get synthetic ones, with 6 times as many clients by day as by night and
pauses of about 20 s. `bench.prediction.log_formats` parses the logs.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable
from itertools import accumulate, groupby
from pathlib import Path
from random import Random

from bench.prediction import log_formats
from neuro.learning.train.simulation.change_inference import infer_changes
from neuro.learning.train.simulation.prediction_annotated_trace import Access
from neuro.learning.train.simulation.scenario_simulation import WINDOW
from tests.learning.train.scenario_sampler import sample_times

COUNTS = {
    "nasa": 10_000,
    "epa": 15_000,
    "cran": 20_000,
    "worldcup98": 20_000,
    "bms": 20_000,
    "youtube": 10_000,
}
"""Requests to use from the start of each log: all of them, or as many as take seconds to predict.
"""
SITES = ("epa", "nasa", "nasa-august", "semicomplete", "wordpress-2016")
"""The logs that have timestamps and response sizes."""
_DAYS = {"worldcup98": 1, "bms": 2}
_DAY_S = 86_400
_POSTS = 500

Changed = dict[str, list[float]]
"""The times at which each URL changed."""


def load(name: str, folder: Path, count: int = 0) -> list[Access]:
    """Load the trace `name`, a key of `COUNTS`, from the trace directory.

    Raises:
        OSError: The file is missing.
    """
    count = count or COUNTS[name]
    visits = [Access(*request) for request in log_formats.load(name, folder).requests[:count]]
    return _assign_timestamps(visits, _DAYS[name]) if name in _DAYS else _spread(visits)


def load_site(name: str, folder: Path) -> tuple[list[Access], Changed]:
    """Load a complete log of `SITES` from the trace directory, with its inferred changes."""
    return _prepare(log_formats.SOURCES[name].read(folder))


def load_log(file: Path) -> tuple[list[Access], Changed]:
    """Load a Common, Combined or JSON access log, with its inferred changes.

    Raises:
        ValueError: The log is too short to simulate.
    """
    requests = list(log_formats.read_log(file))
    if len(requests) < WINDOW:
        raise ValueError(
            f"`{file}` has {len(requests)} cacheable requests, expected {WINDOW} or more"
        )
    return _prepare(requests)


def _prepare(requests: Iterable[log_formats.Request]) -> tuple[list[Access], Changed]:
    """Order a log's requests, give each URL its largest size, and infer when it changed."""
    logged = sorted(requests, key=lambda request: request.at_s)
    visits = [Access(*each) for each in log_formats.assemble("", logged, has_clock=True).requests]
    return _spread(visits), infer_changes(Access(*each) for each in logged)


def make_blog(days: int = 7, visits_a_day: int = 3_000) -> tuple[list[Access], Changed]:
    """Generate traffic and change times for a synthetic blog of 500 interlinked posts.

    The front page changes twice a day and each post once a month. A deploy on the second-to-last
    day changes everything.
    """
    random = Random(1)
    shares = list(accumulate(rank**-0.9 for rank in range(1, _POSTS + 1)))

    def sample_post() -> str:
        return f"/post/{random.choices(range(_POSTS), cum_weights=shares)[0]}"

    related = {f"/post/{number}": [sample_post() for _ in range(4)] for number in range(_POSTS)}
    visits = []
    for number in range(days * visits_a_day):
        at_s = random.uniform(0, days * _DAY_S)
        while random.random() > 0.575 - 0.425 * math.cos(2 * math.pi * at_s / _DAY_S):
            at_s = random.uniform(0, days * _DAY_S)
        client = f"once {number}" if random.random() < 0.8 else f"often {random.randrange(400)}"
        url = "/" if random.random() < 0.25 else sample_post()
        while True:
            visits.append(Access(at_s, client, url, 30_000, True))
            if random.random() < (0.5 if url == "/" else 0.65):
                break
            at_s += min(900.0, random.lognormvariate(3.3, 1))
            if random.random() >= 0.75:
                url = "/" if random.random() < 0.5 else sample_post()
            elif url == "/":
                url = f"/post/{min(_POSTS - 1, int(random.expovariate(1 / 5)))}"
            else:
                url = random.choice(related[url])
    deployed_s = (days - 1.5) * _DAY_S
    changed = {
        url: sorted([deployed_s, *sample_times(random, 0, days * _DAY_S, mean_days * _DAY_S)])
        for url, mean_days in (("/", 0.5), *((url, 30) for url in related))
    }
    return sorted(visits), changed


def _spread(visits: list[Access]) -> list[Access]:
    """Spread the requests of each logged second evenly over that second."""
    seconds = (list(group) for _, group in groupby(visits, key=lambda visit: visit.at_s))
    return [
        visit._replace(at_s=visit.at_s + place / len(second))
        for second in seconds
        for place, visit in enumerate(second)
    ]


def _assign_timestamps(visits: list[Access], days: int) -> list[Access]:
    random = Random(1)
    sessions: dict[str, list[Access]] = defaultdict(list)
    for visit in visits:
        sessions[visit.client].append(visit)
    timed = []
    for session in sessions.values():
        at_s = random.uniform(0, days * _DAY_S)
        while random.random() > 0.58 + 0.42 * math.sin(2 * math.pi * (at_s / _DAY_S - 0.25)):
            at_s = random.uniform(0, days * _DAY_S)
        for visit in session:
            timed.append(visit._replace(at_s=at_s))
            at_s += min(900.0, random.lognormvariate(3, 1.1))
    return sorted(timed, key=lambda visit: visit.at_s)
