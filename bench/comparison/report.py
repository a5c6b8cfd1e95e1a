"""The tables, the chart and the targets of the comparison."""

from __future__ import annotations

from statistics import median
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.comparison.measure import SATURATION_SHARE
from bench.comparison.servers import CACHES, MAIN_CACHES, VARIANTS

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from bench.comparison.measure import Run

OURS, PLAIN, NGINX = "neurocache", "neurocache-plain", "nginx-tuned"
RUNS_MIN, SECONDS_MIN = 3, 180
WAIT_RATIO_MAX: Final = 0.75
SATURATED_WAIT_RATIO_MAX: Final = 1.0
ORIGIN_RATIO_MAX, ORIGIN_TIME_RATIO_MAX = 1.2, 1.3
LEARNING_CPU_RATIO_MAX: Final = 1.45
OUTDATED_PERCENT_MAX: Final = 0.1
MEMORY_MIB_MAX: Final = 200
ROUND_TRIP_MS: Final = 50
P99_RATIO_MAX: Final = 1.25
PYTHON_PERCENT_MAX: Final = 10
BUSY_PERCENT_MIN: Final = 85
"""Kernel threads take about 5% of a saturated core."""
CACHE_SIZE_RATIO_MAX: Final = 1.15
LOG_LINE_BYTES_MIN: Final = 200
_MAIN_NAMES: Final = [kind.name for kind in MAIN_CACHES]
_COLORS: Final = dict(
    zip(_MAIN_NAMES, ("#4f46e5", "#a5b4fc", "#0d9488", "#5eead4", "#d97706"), strict=True)
)


class Metric(NamedTuple):
    """A row of the tables."""

    title: str
    read: Callable[[Run], float]
    digits: int = 0

    def compute_medians(self, runs: Sequence[Run]) -> dict[str, float]:
        """Return the median of each server that has runs."""
        values = {name: [self.read(run) for run in runs if run.server == name] for name in CACHES}
        return {name: median(each) for name, each in values.items() if each}


WAIT: Final = Metric("Waiting time per page view (ms)", lambda run: 1e3 * run.waited_s / run.views)
OUTDATED: Final = Metric("Outdated responses (%)", lambda run: 100 * run.outdated / run.requests, 3)
OUTDATED_VIEWS: Final = Metric(
    "Outdated page views (%)", lambda run: 100 * run.outdated / run.views, 2
)
ORIGIN: Final = Metric(
    "Origin requests per 100", lambda run: 100 * run.origin_requests / run.requests, 1
)
ORIGIN_TIME: Final = Metric("Origin time per page view (ms)", lambda run: run.origin_ms / run.views)
CPU: Final = Metric("CPU time per request (µs)", lambda run: run.cpu_us / run.requests)
MEMORY: Final = Metric(
    "Memory beyond the cache (MiB)", lambda run: (run.memory_bytes - run.cache_bytes) / 2**20
)
BYTES: Final = Metric("Bytes sent per request", lambda run: run.sent_bytes / run.requests)
P99: Final = Metric("p99 waiting time (ms)", lambda run: run.p99_ms)
LOCK: Final = Metric(
    "Waiting due to lock polling, at most (%)", lambda run: 100 * run.lock_wait_s / run.waited_s, 1
)
PYTHON: Final = Metric(
    "Python's share of the CPU time (%)", lambda run: 100 - 100 * run.native_us / run.cpu_us, 1
)
BUSY: Final = Metric(
    "Use of the server's core (%)", lambda run: (run.cpu_us + run.training_us) / run.seconds / 1e4
)
CACHE_SIZE: Final = Metric("Real cache size (MiB)", lambda run: run.cache_bytes / 2**20)
PREFETCHED: Final = Metric(
    "Prefetched page views (%)", lambda run: 100 * run.prefetched_views / run.views, 1
)
_MODEL_EFFECTS: Final = (WAIT, PREFETCHED, OUTDATED_VIEWS, ORIGIN, CPU, MEMORY)
_HEADLINES: Final = (WAIT, OUTDATED, OUTDATED_VIEWS, ORIGIN, CPU, MEMORY, BYTES)
_COSTS: Final = (
    *_HEADLINES,
    ORIGIN_TIME,
    Metric("Median waiting time (ms)", lambda run: run.p50_ms, 1),
    P99,
    Metric(
        f"Waiting time at an RTT of {ROUND_TRIP_MS} ms (computed, ms)",
        lambda run: WAIT.read(run) + ROUND_TRIP_MS * run.round_trips / run.views,
    ),
)
_CONDITIONS: Final = (
    Metric("Training jobs, CPU time in addition (s)", lambda run: run.training_us / 1e6, 1),
    Metric("Training jobs, peak memory in addition (MiB)", lambda run: run.training_bytes / 2**20),
    LOCK,
    PREFETCHED,
    Metric(
        "Rule files and prefetches per 100",
        lambda run: 100 * run.speculative_requests / run.requests,
    ),
    Metric("Requests per second", lambda run: run.requests / run.seconds),
    PYTHON,
    CACHE_SIZE,
    BUSY,
    Metric("Use of the load's core (%)", lambda run: run.load_us / run.seconds / 1e4),
    Metric("HTTP/3 visits (%)", lambda run: 100 * run.http3_connections / max(1, run.connections)),
    Metric("Resumed TLS sessions (%)", lambda run: 100 * run.resumed / max(1, run.connections)),
    Metric("Purges per second", lambda run: run.purges / run.seconds, 1),
    Metric("Access log bytes per request", lambda run: run.log_bytes / run.requests),
)


def _name_rate(rate: int) -> str:
    return f"At {rate:,} requests/s" if rate else "At saturation"


def _group_by_rate(runs: Sequence[Run]) -> dict[str, list[Run]]:
    rates = sorted({run.rate for run in runs}, reverse=True)
    return {_name_rate(rate): [run for run in runs if run.rate == rate] for rate in rates}


def _without_variants(runs: Sequence[Run]) -> list[Run]:
    return [run for run in runs if CACHES[run.server] not in VARIANTS]


def _is_full_length(run: Run) -> bool:
    return run.seconds >= SECONDS_MIN * (1 if run.rate else SATURATION_SHARE)


def summarize(run: Run) -> str:
    """Return the main results of a run in one line."""
    return "; ".join(f"{each.title}: {each.read(run):.{each.digits}f}" for each in _HEADLINES)


def list_errors(runs: Sequence[Run]) -> Iterator[str]:
    """Describe the runs with wrong responses or an incomplete access log."""
    for run in runs:
        subject = f"{_name_rate(run.rate)}, {CACHES[run.server].title}"
        if run.errors:
            yield f"{subject} failed {run.errors:,} of {run.requests:,} requests."
        if _is_full_length(run) and run.log_bytes < LOG_LINE_BYTES_MIN * run.requests:
            yield f"{subject} did not log every request."
        # The other servers may store a fetch that was in progress during the purge.
        is_node = CACHES[run.server].program == "neurocache"
        if run.failed_purges > (0 if is_node else run.purges // 20 + 1):
            yield f"{subject} sent a wrong body after {run.failed_purges} of {run.purges} purges."


def list_missed_targets(runs: Sequence[Run]) -> Iterator[str]:
    """Describe the missed targets, and the conditions of a fair comparison that do not hold."""
    if {run.rate == 0 for run in runs} != {True, False}:
        yield "The targets need runs at saturation and at a fixed rate."
    for title, group in _group_by_rate(runs).items():
        complete = [run.server for run in group if _is_full_length(run)]
        if min(map(complete.count, (OURS, PLAIN, NGINX))) < RUNS_MIN:
            yield f"{title}, NeuroCache or nginx has fewer than {RUNS_MIN} runs of full length."
        if {OURS, PLAIN, NGINX} <= {run.server for run in group}:
            yield from (f"{title}, {text}." for text in _check_rate(group))


def list_missed_aims(runs: Sequence[Run]) -> Iterator[str]:
    """Describe the missed aims. Unlike targets, they do not affect the exit code."""
    for title, group in _group_by_rate(runs).items():
        cpu = CPU.compute_medians(group)
        if not {OURS, NGINX} <= cpu.keys():
            continue
        if cpu[OURS] > cpu[NGINX]:
            yield f"{title}, the CPU time is {cpu[OURS] / cpu[NGINX]:.2f} times nginx's."
        if (memory := MEMORY.compute_medians(group)[OURS]) > MEMORY_MIB_MAX:
            yield f"{title}, NeuroCache uses {memory:.0f} MiB beyond its cache."


def _check_rate(runs: Sequence[Run]) -> Iterator[str]:
    def compare(metric: Metric, server: str = OURS) -> float:
        medians = metric.compute_medians(runs)
        return medians[server] / medians[NGINX]

    if (cpu := compare(CPU, PLAIN)) >= 1:
        yield f"the CPU time without learning is {cpu:.2f} times nginx's"
    if (origin := compare(ORIGIN)) > ORIGIN_RATIO_MAX:
        yield f"the origin requests are {origin:.2f} times nginx's"
    if (outdated := OUTDATED.compute_medians(runs)[OURS]) > OUTDATED_PERCENT_MAX:
        yield f"{outdated:.3f}% of the responses are outdated"
    if (p99 := compare(P99)) > P99_RATIO_MAX:
        yield f"the p99 is {p99:.2f} times nginx's"
    if max(size := compare(CACHE_SIZE), 1 / size) > CACHE_SIZE_RATIO_MAX:
        yield f"the cache size is {size:.2f} times nginx's"
    if (wait := compare(WAIT)) > (WAIT_RATIO_MAX if runs[0].rate else SATURATED_WAIT_RATIO_MAX):
        yield f"the waiting time is {wait:.2f} times nginx's"
    if runs[0].rate:
        if (origin_time := compare(ORIGIN_TIME)) > ORIGIN_TIME_RATIO_MAX:
            yield f"the origin time is {origin_time:.2f} times nginx's"
        if (learning := compare(CPU) / cpu) > LEARNING_CPU_RATIO_MAX:
            yield f"learning takes {learning:.2f} times the CPU time of a node without it"
        return
    if (python := PYTHON.compute_medians(runs)[PLAIN]) > PYTHON_PERCENT_MAX:
        yield f"Python uses {python:.1f}% of the CPU time without learning"
    for name in (OURS, PLAIN, NGINX):
        if (busy := BUSY.compute_medians(runs)[name]) < BUSY_PERCENT_MIN:
            yield f"{CACHES[name].title} uses only {busy:.0f}% of its core"


def _render_table(runs: Sequence[Run]) -> str:
    servers = {name: [r for r in runs if r.server == name] for name in CPU.compute_medians(runs)}
    rows = [["", *(CACHES[name].title for name in servers)], ["---", *["---:"] * len(servers)]]
    losses = []
    for metric in (*_COSTS, *_CONDITIONS):
        if metric is LOCK and not runs[0].rate:
            continue  # At saturation, other hits can be as slow.
        values = metric.compute_medians(runs)
        cells = {name: f"{value:,.{metric.digits}f}" for name, value in values.items()}
        if metric is PYTHON:
            cells = {name: cell * (name in (OURS, PLAIN)) for name, cell in cells.items()}
        if metric in _COSTS and len(values) > 1:
            best = min(values, key=values.__getitem__)
            if cells.get(OURS, cells[best]) != cells[best]:
                winner = f"{cells[best]} ({CACHES[best].title})"
                losses.append(f"- {metric.title}: {cells[OURS]}, compared with {winner}.")
            cells[best] = f"**{cells[best]}**"
        rows.append([metric.title, *cells.values()])
    for metric in (WAIT, OUTDATED, CPU):
        texts = [[f"{metric.read(r):.{metric.digits}f}" for r in own] for own in servers.values()]
        rows.append([f"{metric.title}, each run", *map(", ".join, texts)])
    rows.append(["Runs", *(f"{len(own)} of {own[0].seconds:.0f} s" for own in servers.values())])
    lines = [f"| {' | '.join(row)} |" for row in rows]
    return "\n".join(
        lines + ["", "With learning, NeuroCache loses in:", "", *losses] * bool(losses)
    )


def _render_models(title: str, runs: Sequence[Run]) -> str:
    """Render the differences of the variants from NeuroCache, or "" if either has no runs."""
    servers = {run.server for run in runs}
    variants = [kind for kind in VARIANTS if kind.name in servers]
    if OURS not in servers or not variants:
        return ""
    rows = [[title, "NeuroCache", "Range of its runs", *(kind.title for kind in variants)]]
    rows.append(["---", *["---:"] * (len(rows[0]) - 1)])
    for metric in _MODEL_EFFECTS:
        medians = metric.compute_medians(runs)
        own = [metric.read(run) for run in runs if run.server == OURS]
        style = f",.{metric.digits}f"
        row = [metric.title, f"{medians[OURS]:{style}}"]
        row.append(f"{min(own):{style}} to {max(own):{style}}")
        for kind in variants:
            value = medians[kind.name]
            row.append(f"{value:{style}} ({value - medians[OURS]:+z{style}})")
        rows.append(row)
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def render_tables(runs: Sequence[Run]) -> str:
    """Render a section for each rate, with the lowest cost in bold and a list of the losses."""
    groups = _group_by_rate(_without_variants(runs)).items()
    sections = [f"## {title}\n\n{_render_table(group)}" for title, group in groups]
    tables = [_render_models(title, group) for title, group in _group_by_rate(runs).items()]
    if any(tables):
        sections += ["## What each model adds", *filter(None, tables)]
    return "\n\n".join(sections)


def render_chart(runs: Sequence[Run]) -> str:
    """Render the main results at the fixed rate as SVG bars, on linear scales from 0."""
    rate, group = next(iter(_group_by_rate(_without_variants(runs)).items()))
    title = f"Benefit and cost {rate.lower()} on one core (lower is better), {runs[-1].date}"
    parts, top = [f'<text x="16" y="26" font-size="15" font-weight="bold">{title}</text>'], 56
    for row in ((WAIT, CPU), (OUTDATED_VIEWS, MEMORY), (ORIGIN, BYTES)):
        for left, metric in zip((16, 376), row, strict=True):
            values = metric.compute_medians(group)
            parts.append(f'<text x="{left}" y="{top}" font-weight="bold">{metric.title}</text>')
            for index, (name, value) in enumerate(values.items()):
                x, y = left + 155, top + 10 + 18 * index
                width, label = round(130 * value / (max(values.values()) or 1)), f'y="{y + 12}"'
                parts += [
                    f'<text x="{left}" {label}>{CACHES[name].title}</text>',
                    f'<rect x="{x}" y="{y}" width="{width}" height="15" fill="{_COLORS[name]}"/>',
                    f'<text x="{x + width + 5}" {label}>{value:,.{metric.digits}f}</text>',
                ]
        top += 36 + 18 * len(MAIN_CACHES)
    start = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="720" height="{top - 12}" role="img" '
        f'viewBox="0 0 720 {top - 12}" font-family="sans-serif" font-size="12" fill="#1b1a3a">'
    )
    background = '<rect width="100%" height="100%" rx="6" fill="#fff"/>'
    return "\n".join([start, f"<title>{title}</title>", background, *parts, "</svg>\n"])
