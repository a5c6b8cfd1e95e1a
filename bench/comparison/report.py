"""The tables, the chart and the targets of the comparison.

The host's speed varies, so only the two servers of a pair can be compared, round by round.
"""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from math import inf
from statistics import mean
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bench.comparison.measure import SATURATION_S_MAX, Run
from bench.comparison.servers import CACHES
from bench.results import Comparison, divide, format_range, render_table

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

OURS, PLAIN, NGINX = "neurocache", "neurocache-plain", "nginx-tuned"
ROUNDS_MIN, SECONDS_MIN = 4, 120
LONG_S_MIN: Final = 720
"""The shortest run of a node at one rate that may be published. In a run of 2 minutes, one
unannounced change of a popular page can double the outdated views.
"""
MEMORY_MIB_MAX: Final = 250
ROUND_TRIP_MS: Final = 50
BUSY_PERCENT_MIN: Final = 85
"""Kernel threads take about 5% of a saturated core."""
SHARE_RATIO_MAX: Final = 1.05
CACHE_SIZE_RATIO_MAX: Final = 1.15
LOG_LINE_BYTES_MIN: Final = 200
_AVERAGED: Final = ("p50_ms", "p99_ms", "cache_bytes", "memory_bytes", "anonymous_bytes")
_NOT_SUMMED: Final = ("server", "rate", "date", "pair", "is_reference", "errors", "training_bytes")


class Metric(NamedTuple):
    """A row of the tables."""

    title: str
    read: Callable[[Run], float]
    digits: int = 0

    def format(self, run: Run) -> str:
        """Return the value of a run as text."""
        return f"{self.read(run):,.{self.digits}f}"


WAIT: Final = Metric("Waiting time per page view (ms)", lambda run: 1e3 * run.waited_s / run.views)
OUTDATED_VIEWS: Final = Metric(
    "Outdated page views (%)", lambda run: 100 * run.outdated / run.views, 2
)
LONG_OUTDATED_VIEWS: Final = Metric(
    "Views outdated by over a minute (%)", lambda run: 100 * run.long_outdated / run.views, 2
)
ORIGIN: Final = Metric(
    "Origin requests per 100", lambda run: 100 * run.origin_requests / run.requests, 1
)
ORIGIN_TIME: Final = Metric("Origin time per page view (ms)", lambda run: run.origin_ms / run.views)
CPU: Final = Metric("CPU time per request (µs)", lambda run: run.cpu_us / run.requests)
MEMORY: Final = Metric(
    "Memory beyond the cache (MiB)", lambda run: (run.memory_bytes - run.cache_bytes) / 2**20
)
ANONYMOUS_MEMORY: Final = Metric(
    "Mean anonymous memory (MiB)", lambda run: run.anonymous_bytes / 2**20, 1
)
BYTES: Final = Metric("Bytes sent per request", lambda run: run.sent_bytes / run.requests)
VIEWS: Final = Metric("Page views per second", lambda run: run.views / run.seconds)
PYTHON: Final = Metric(
    "Python's share of the CPU time (%)",
    lambda run: 100 - 100 * run.native_us / run.cpu_us if run.native_us else 0,
)
BUSY: Final = Metric(
    "Use of the core (%)", lambda run: (run.cpu_us + run.training_us) / run.seconds / 1e4
)
CACHE_SIZE: Final = Metric("Real cache size (MiB)", lambda run: run.cache_bytes / 2**20)
PREFETCHED: Final = Metric(
    "Prefetched page views (%)", lambda run: 100 * run.prefetched_views / run.views, 1
)
_HEADLINES: Final = (WAIT, CPU, OUTDATED_VIEWS, LONG_OUTDATED_VIEWS, MEMORY, ORIGIN, BYTES)
_SUMMARY_TITLES: Final = {
    WAIT: "wait per page view (ms)",
    OUTDATED_VIEWS: "outdated page views (%)",
    LONG_OUTDATED_VIEWS: "views outdated by over a minute (%)",
    CPU: "CPU time per request (µs)",
    MEMORY: "memory beyond the cache (MiB)",
}
_DETAILS: Final = (
    PREFETCHED,
    Metric("p99 waiting time (ms)", lambda run: run.p99_ms),
    Metric(
        f"Waiting time at an RTT of {ROUND_TRIP_MS} ms (computed, ms)",
        lambda run: WAIT.read(run) + ROUND_TRIP_MS * run.round_trips / run.views,
    ),
    Metric(
        "Waiting for a polled lock, at most (ms)", lambda run: 1e3 * run.lock_wait_s / run.views
    ),
    ORIGIN_TIME,
    Metric(
        "Rule files, prefetches and preloads per 100",
        lambda run: 100 * run.speculative_requests / run.requests,
    ),
    PYTHON,
    Metric("Training jobs, CPU time in addition (s)", lambda run: run.training_us / 1e6),
    Metric("Training jobs, peak memory in addition (MiB)", lambda run: run.training_bytes / 2**20),
    CACHE_SIZE,
    BUSY,
    Metric("Use of the load's core (%)", lambda run: run.load_us / run.seconds / 1e4),
)


class Limit(NamedTuple):
    """A bound on a server's ratio to its reference, at a fixed rate or at saturation."""

    pair: tuple[str, str]
    is_saturated: bool
    metric: Metric
    ratio_max: float = inf
    ratio_min: float = 0.0


TARGETS: Final = (
    Limit((OURS, NGINX), True, VIEWS, ratio_min=1),
    Limit((OURS, NGINX), True, WAIT, 1),
    Limit((PLAIN, NGINX), False, CPU, 0.9),
    Limit((NGINX, NGINX), False, CPU, 1.025, 0.975),
)
"""The last one shows that the measurement can see a difference of 5%."""
AIMS: Final = (Limit((OURS, NGINX), False, CPU, 1), Limit((OURS, NGINX), False, WAIT, 0.8))


def add_up(runs: Sequence[Run]) -> Run:
    """Return the totals of one server's rounds."""
    totals: dict[str, Any] = {"training_bytes": max(run.training_bytes for run in runs)}
    for name in (item.name for item in fields(Run) if item.name not in _NOT_SUMMED):
        values = [getattr(run, name) for run in runs]
        totals[name] = mean(values) if name in _AVERAGED else sum(values)
    return replace(runs[-1], **totals)


@dataclass(frozen=True)
class Pair:
    """The rounds of two servers that ran together at one rate."""

    own: list[Run]
    reference: list[Run]

    @property
    def names(self) -> tuple[str, str]:
        """The names of the server and its reference."""
        return self.own[0].server, self.reference[0].server

    @property
    def rate(self) -> int:
        """Requests per second; 0 is saturation."""
        return self.own[0].rate

    @property
    def titles(self) -> list[str]:
        """The titles of the server and its reference."""
        return [CACHES[name].title for name in self.names]

    @property
    def subject(self) -> str:
        """The start of a sentence about the pair."""
        return f"{_name_rate(self.rate)}, {' beside '.join(self.titles)}"

    def compare(self, metric: Metric) -> float:
        """Return the ratio of the server's total to the reference's."""
        return _divide(metric, add_up(self.own), add_up(self.reference))

    def describe_range(self, metric: Metric) -> str:
        """Return the least and the greatest ratio of the rounds."""
        ratios = [_divide(metric, *each) for each in zip(self.own, self.reference, strict=True)]
        return format_range(ratios)


def _divide(metric: Metric, own: Run, reference: Run) -> float:
    return divide(metric.read(own), metric.read(reference))


def list_pairs(runs: Sequence[Run]) -> list[Pair]:
    """Group the runs into pairs, with the highest rate first and saturation last."""
    pairs: dict[tuple[str, int], Pair] = {}
    for run in sorted(runs, key=lambda run: -run.rate):
        pair = pairs.setdefault((run.pair, run.rate), Pair([], []))
        (pair.reference if run.is_reference else pair.own).append(run)
    return [*pairs.values()]


def _name_rate(rate: int) -> str:
    return f"At {rate:,} requests/s" if rate else "At saturation"


def summarize(run: Run) -> str:
    """Return the main results of a round in one line."""
    return f"{run.server}: " + "; ".join(f"{each.title}: {each.format(run)}" for each in _HEADLINES)


# ---------------------------------------------------------------- checks


def list_errors(runs: Sequence[Run]) -> Iterator[str]:
    """Describe the runs with wrong responses or an incomplete access log."""
    for run in (add_up(side) for pair in list_pairs(runs) for side in (pair.own, pair.reference)):
        subject = f"{_name_rate(run.rate)}, {CACHES[run.server].title}"
        if run.errors:
            yield f"{subject} failed {run.errors:,} of {run.requests:,} requests."
        if _is_full_length(run) and run.log_bytes < LOG_LINE_BYTES_MIN * run.requests:
            yield f"{subject} did not log every request."
        # The other servers may store a fetch that was in progress during the purge.
        is_node = CACHES[run.server].program == "neurocache"
        if run.failed_purges > (0 if is_node else run.purges // 20 + 1):
            yield f"{subject} sent a wrong body after {run.failed_purges} of {run.purges} purges."


def _is_full_length(total: Run) -> bool:
    return total.seconds >= (SECONDS_MIN if total.rate else SATURATION_S_MAX)


def list_missed_targets(runs: Sequence[Run]) -> Iterator[str]:
    """Describe the missed targets, and the conditions of a fair comparison that do not hold."""
    pairs = list_pairs(runs)
    for limit in TARGETS:
        if not any(_applies(limit, pair) for pair in pairs):
            yield f"The targets need a run of {' beside '.join(limit.pair)}."
    for pair in pairs:
        for text in (*_check_limits(pair, TARGETS), *_check_conditions(pair)):
            yield f"{pair.subject}: {text}."


def list_missed_aims(runs: Sequence[Run]) -> Iterator[str]:
    """Describe the missed aims. Unlike targets, they do not affect the exit code."""
    for pair in list_pairs(runs):
        yield from (f"{pair.subject}: {text}." for text in _check_limits(pair, AIMS))
        memory_mib = MEMORY.read(add_up(pair.own))
        if pair.names == (OURS, NGINX) and pair.rate and memory_mib > MEMORY_MIB_MAX:
            yield f"{pair.subject}: {memory_mib:.0f} MiB beyond the cache."


def _applies(limit: Limit, pair: Pair) -> bool:
    return limit.pair == pair.names and limit.is_saturated == (pair.rate == 0)


def _check_limits(pair: Pair, limits: Sequence[Limit]) -> Iterator[str]:
    for limit in limits:
        ratio = pair.compare(limit.metric)
        if _applies(limit, pair) and not limit.ratio_min <= ratio <= limit.ratio_max:
            yield f"{limit.metric.title} has a ratio of {ratio:.2f}"


def _check_conditions(pair: Pair) -> Iterator[str]:
    if len(pair.own) < ROUNDS_MIN or not _is_full_length(add_up(pair.own)):
        yield f"fewer than {ROUNDS_MIN} rounds of full length"
    if max(size := pair.compare(CACHE_SIZE), 1 / size) > CACHE_SIZE_RATIO_MAX:
        yield f"the cache sizes have a ratio of {size:.2f}"
    if pair.rate:
        return
    if (busy := BUSY.read(add_up(pair.own)) + BUSY.read(add_up(pair.reference))) < BUSY_PERCENT_MIN:
        yield f"they use only {busy:.0f}% of the core"
    if max(share := pair.compare(BUSY), 1 / share) > SHARE_RATIO_MAX:
        yield f"their shares of the core have a ratio of {share:.2f}"


# ---------------------------------------------------------------- pages


def _render_pair(pair: Pair) -> str:
    totals = add_up(pair.own), add_up(pair.reference)
    rows = [[_name_rate(pair.rate), *pair.titles, "Ratio", "Range of the rounds"]]
    metrics = [*_HEADLINES] if pair.rate else [VIEWS, *_HEADLINES]
    metrics += _DETAILS if pair.names == (OURS, NGINX) else [PREFETCHED, BUSY]
    for metric in metrics:
        row = [metric.title, *map(metric.format, totals)]
        if all(map(metric.read, totals)):
            rows.append([*row, f"{pair.compare(metric):.2f}", pair.describe_range(metric)])
        elif any(map(metric.read, totals)):
            rows.append([*row, "", ""])
    return render_table(rows)


def _render_rounds(pair: Pair) -> str:
    """Render a row for each round, with the server's value and the reference's in each cell."""
    metrics = [WAIT, OUTDATED_VIEWS, LONG_OUTDATED_VIEWS, MEMORY]
    metrics += [ANONYMOUS_MEMORY] if pair.own[0].anonymous_bytes else []
    rows = [[" / ".join(pair.titles), *(metric.title for metric in metrics)]]
    for count, both in enumerate(zip(pair.own, pair.reference, strict=True), 1):
        minutes = add_up(pair.own[:count]).seconds / 60
        cells = (" / ".join(map(metric.format, both)) for metric in metrics)
        rows.append([f"Until minute {minutes:.0f}", *cells])
    return render_table(rows)


def render_tables(runs: Sequence[Run]) -> str:
    """Render a section for each pair, with a table for each rate."""
    sections = []
    for name in dict.fromkeys(run.pair for run in runs):
        pairs = list_pairs([run for run in runs if run.pair == name])
        own, reference = pairs[0].titles
        sections.append(f"#### {own} beside {'itself' if own == reference else reference}")
        for pair in pairs:
            sections.append(_render_pair(pair))
            if add_up(pair.own).seconds >= LONG_S_MIN:
                sections.append(_render_rounds(pair))
    return "\n\n".join(sections)


def list_ratios(runs: Sequence[Run]) -> dict[str, dict[str, float]]:
    """Return the panels of the chart: each server's ratios to the tuned nginx at the fixed rate."""
    rate = max(run.rate for run in runs)
    pairs = [pair for pair in list_pairs(runs) if pair.rate == rate and pair.names[1] == NGINX]
    return {
        metric.title.partition(" (")[0].removesuffix(" per 100"): {
            **{pair.titles[0]: pair.compare(metric) for pair in pairs},
            CACHES[NGINX].title: 1.0,
        }
        for metric in _HEADLINES
    }


def list_comparisons(runs: Sequence[Run], nginx_version: str) -> Iterator[Comparison]:
    """Yield the summary of a default node beside the tuned nginx."""
    for pair in list_pairs(runs):
        if pair.names != (OURS, NGINX):
            continue
        titles = {VIEWS: "Saturated half core: page views per second"}
        if pair.rate:
            subject = f"Busy site, {pair.rate:,} requests/s"
            titles = {metric: f"{subject}: {text}" for metric, text in _SUMMARY_TITLES.items()}
        for metric, title in titles.items():
            own, peer = ([*map(metric.read, side)] for side in (pair.own, pair.reference))
            name = f"nginx {nginx_version}, tuned"
            yield Comparison(title, name, own, peer, metric.digits, metric is VIEWS)
