"""Public logs as the traffic of scenarios: none of them has taught an adviser.

Owns which logs, how much of each, and a clock for those that have none (invented: six times as many
visitors by day as by night, pauses of about 20 seconds). Never: how a log is read, that is
bench.prediction.traces, except for the one log that only serves here.
"""

from __future__ import annotations

import gzip
import math
from collections import defaultdict
from pathlib import Path
from random import Random

from bench.prediction import traces
from neuro.train.policy.traffic import Visit

COUNTS = {
    "nasa": 10_000,
    "epa": 15_000,
    "cran": 20_000,
    "worldcup98": 20_000,
    "bms": 20_000,
    "youtube": 10_000,
}
"""Requests of each log, from its beginning: those it has, or what takes seconds to foresee."""
_DAYS = {"worldcup98": 1, "bms": 2}
_DAY_S = 86_400
_YOUTUBE = ("youtube-umass-2008", "youtube.parsed.012908.S1.dat.gz")


def load(name: str, folder: Path) -> list[Visit]:
    """One of `COUNTS` from the folder of traces.

    Raises:
        OSError: the file is not there.
    """
    count = COUNTS[name]
    if name == "youtube":
        visits = _read_youtube(folder.joinpath(*_YOUTUBE))
    else:
        requests = traces.load(name, folder).requests
        visits = [Visit(*request) for request in requests[: 4 * count]]
        if name in _DAYS:
            visits = _give_clock(visits[:count], _DAYS[name])
    return visits[:count]


def _read_youtube(path: Path) -> list[Visit]:
    """Videos that a campus asked for: next to nothing can be foreseen."""
    with gzip.open(path, "rt", encoding="latin-1") as file:
        rows = [line.split() for line in file]
    return [Visit(float(row[0]), row[2], row[4], 1, False) for row in rows if len(row) > 4]


def _give_clock(visits: list[Visit], days: int) -> list[Visit]:
    random = Random(1)
    sessions: dict[str, list[Visit]] = defaultdict(list)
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
