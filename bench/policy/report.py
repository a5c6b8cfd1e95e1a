"""The policy benchmark as a page: tables from the figures of run.py.

Owns: what counts as agreement and as meeting the bar, and the page's words. Never: measures.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from neuro.policy.policy import WINDOW_S

PEER_OF = {
    "SIEVE": "Sieve",
    "S3-FIFO": "S3FIFO",
    "GDSF": "GDSF",
    "LRU": "LRU",
    "W-TinyLFU": "WTinyLFU",
}
AGREEMENT_POINTS = 0.2
BAR_POINTS = 0.5

_INTRODUCTION = """# Eviction policies: hit ratios on traces

Made by `python -m bench.policy.run --traces DIR --write`; the traces are public logs that are not
part of this repository. Each pair is object hit ratio / byte hit ratio in per cent. Cache sizes are
shares of the bytes of all objects. Traces without sizes ("unit") give every object size 1, so both
ratios are the same. All requests count, from an empty cache.
"""
_AGREEMENT = """## Agreement with libcachesim

Our policies in the simulator with its definitions (`flags`: eager, rigid) minus libcachesim's own,
in
points; differences above 0.2 are bold. SIEVE, S3-FIFO and LRU follow the same definition. Two do
not:

- **GDSF with unit sizes**: ranks are small integers there and ties are the rule. libcachesim evicts
  the least recently used of equal rank; ours the one of the lowest frequency, whose queue comes
  first.
  Where sizes differ, ties are rare and the figures agree.
- **W-TinyLFU**: libcachesim counts frequencies in a filter with 14.4 counters for each *unit* of
  capacity, so with unit sizes and more objects than capacity its collisions decide who is admitted.
  Ours has the same number of counters but another hash function: the collisions are others.

A dash: libcachesim stops with an error at this size (a queue of less than one object), or took
longer
than 40 s.
"""
_DEFAULT_COLUMNS = (
    *("trace", "cache", "adaptive", "best fixed", "difference", "bar"),
    *("best of twelve", "bound", "infinite"),
)
_DEFAULT = """## The default policy

`adaptive` as the slab runs it, against the best of our five fixed policies (as the slab runs them,
hits
seen at eviction) and the best of libcachesim's twelve, in object hits and in byte hits: the best of
each, which no single fixed policy is. The bar: within 0.5 points of the best fixed policy in both
at
once. `bound` is PFOO-L (an upper bound for every policy, also one that knows the future; Belady's
rule
bounds nothing when sizes vary); `infinite` is a cache that holds everything.
"""
_GENERATED = """## The default policy on generated traces

20,000 requests for 4,000 objects with log-normal sizes (`bench.policy.traces.generated`): plain
Zipf, with scans, with a loop over a third of the objects, with other objects popular in each
quarter, and with popularity that drifts. The policy's constants were chosen with the public traces
in view, not with these: here is what to expect of traffic that nobody tuned for.
"""
_HARM = """## Bad advice

What a request costs while somebody advises the node badly on purpose (`python -m
bench.policy.harm --traces DIR --write`): waits of clients, and a quarter of one for each request to
the origin. Objects live five minutes, and the cache holds a tenth of their bytes.

- **saboteur**: an adviser that never lets anything be fetched ahead. It is tried after 50 windows,
  as each adviser is.
- **saboteur in charge**: the same one, tried from the first request on, which no node does. A
  twelfth of the time is his until he is out: the first five windows of 250 requests, then five of
  sixty. A short log has more of the first.
- **liar**: the predictor itself is sure of everything (0.99). It is compared with fetching nothing.
"""


def render(result: dict[str, Any]) -> str:
    """The whole page."""
    lines = [_INTRODUCTION]
    if result["traces"]:
        lines += [_DEFAULT, *_default(result), "", *_fixed(result)]
    lines += [_GENERATED, *_default({"traces": result["generated"]}), ""]
    if result["libcachesim"] and result["traces"]:
        lines += _agreement(result)
    lines += _speed(result)
    if "harm" in result:
        lines += [_HARM, *render_harm(result["harm"])]
    return "\n".join(lines).rstrip() + "\n"


def _pair(values: tuple[float, float] | None) -> str:
    return "-" if values is None else f"{100 * values[0]:.1f} / {100 * values[1]:.1f}"


def _cells(result: dict[str, Any]) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    for trace in result["traces"]:
        for cell in trace["cells"]:
            yield trace, cell


def _best(ratios: dict[str, tuple[float, float] | None]) -> tuple[float, float]:
    present = [pair for pair in ratios.values() if pair is not None]
    return max(pair[0] for pair in present), max(pair[1] for pair in present)


def distance(cell: dict[str, Any]) -> tuple[float, float]:
    """Points by which the default is ahead of the best fixed policy in objects and in bytes."""
    best = _best(cell["slab"])
    return 100 * (cell["adaptive"][0] - best[0]), 100 * (cell["adaptive"][1] - best[1])


def _default(result: dict[str, Any]) -> Iterator[str]:
    yield f"| {' | '.join(_DEFAULT_COLUMNS)} |"
    yield f"|{'---|' * len(_DEFAULT_COLUMNS)}"
    met: dict[str, list[bool]] = {}
    for trace, cell in _cells(result):
        ahead = distance(cell)
        is_met = min(ahead) >= -BAR_POINTS
        met.setdefault(trace["name"], []).append(is_met)
        twelve = _pair(_best(cell["peers"])) if cell["peers"] else ""
        yield (
            f"| {trace['name']} | {100 * cell['share']:g} % | {_pair(cell['adaptive'])} "
            f"| {_pair(_best(cell['slab']))} | {ahead[0]:+.2f} / {ahead[1]:+.2f} "
            f"| {'met' if is_met else '**missed**'} | {twelve} "
            f"| {_pair(cell['bound'])} | {_pair(cell['infinite'])} |"
        )
    whole = [name for name, cells in met.items() if all(cells)]
    count = sum(sum(cells) for cells in met.values())
    yield ""
    named = ", ".join(whole) or "-"
    yield (
        f"The bar is met at every size on {len(whole)} of {len(met)} traces ({named}), "
        f"and in {count} of {sum(map(len, met.values()))} cells."
    )


def _fixed(result: dict[str, Any]) -> Iterator[str]:
    yield "## Fixed policies as the slab runs them\n"
    yield f"| trace | cache | {' | '.join(PEER_OF)} |"
    yield "|---|---|" + "---|" * len(PEER_OF)
    for trace, cell in _cells(result):
        figures = " | ".join(_pair(cell["slab"][name]) for name in PEER_OF)
        yield f"| {trace['name']} | {100 * cell['share']:g} % | {figures} |"
    yield ""


def _agreement(result: dict[str, Any]) -> Iterator[str]:
    yield _AGREEMENT
    yield f"libcachesim {result['libcachesim']}.\n"
    yield f"| trace | cache | {' | '.join(PEER_OF)} |"
    yield "|---|---|" + "---|" * len(PEER_OF)
    within = total = 0
    for trace, cell in _cells(result):
        row = []
        for name, peer in PEER_OF.items():
            theirs = cell["peers"][peer]
            if theirs is None:
                row.append("-")
                continue
            ours = cell["textbook"][name]
            gaps = [100 * (a - b) for a, b in zip(ours, theirs, strict=True)]
            agrees = max(map(abs, gaps)) <= AGREEMENT_POINTS
            within, total = within + agrees, total + 1
            text = f"{gaps[0]:+.2f} / {gaps[1]:+.2f}"
            row.append(text if agrees else f"**{text}**")
        yield f"| {trace['name']} | {100 * cell['share']:g} % | {' | '.join(row)} |"
    yield ""
    yield f"Within {AGREEMENT_POINTS} points: {within} of {total}.\n"


def _speed(result: dict[str, Any]) -> Iterator[str]:
    names = [*PEER_OF, "adaptive"]
    yield "## Speed of the simulator\n"
    yield "Million requests a second of CPU time of one core, each policy in a pass of its own over"
    yield "the three sizes. `adaptive` simulates its fifteen experts as well: all requests where"
    yield "the cache is small, a share of the keys where it is not.\n"
    yield f"| trace | {' | '.join(names)} |"
    yield "|---|" + "---|" * len(names)
    for trace in result["traces"] + result["generated"]:
        speeds = trace["requests_per_cpu_s"]
        yield f"| {trace['name']} | {' | '.join(f'{speeds[n] / 1e6:.1f}' for n in names)} |"
    yield ""


def render_harm(harm: dict[str, Any]) -> Iterator[str]:
    """What harm.py has found."""
    yield "| log | requests | off | rule | saboteur | saboteur in charge | out after | liar |"
    yield "|---|---|---|---|---|---|---|---|"
    for trace in harm["traces"]:
        costs = trace["costs"]

        def compare(name: str, base: str, costs: dict[str, float] = costs) -> str:
            return f"{costs[name]:.4f} ({100 * (costs[name] / costs[base] - 1):+.2f} %)"

        out_after = trace["out_after"].get("saboteur in charge", 0)
        yield (
            f"| {trace['name']} | {trace['requests']:,} | {costs['off']:.4f} "
            f"| {compare('rule', 'off')} | {compare('saboteur', 'rule')} "
            f"| {compare('saboteur in charge', 'rule')} "
            f"| {f'{out_after:,} requests' if out_after else '-'} | {compare('liar', 'off')} |"
        )
    share = harm["turn_us"] / 1e6 + harm["window_us"] / 1e6 / WINDOW_S
    yield ""
    yield (
        f"A node looks at itself once a second ({harm['turn_us']} us of CPU time), and decides at "
        f"most once in {WINDOW_S:.0f} (with two advisers {harm['window_us']} us): together "
        f"{100 * share:.3f} % of a core."
    )
