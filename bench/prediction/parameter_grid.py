"""Measures the benefit of prefetching over a grid of TTLs, cache sizes, methods and budgets.

Only the last 30% of the requests are scored. Our method and refresh-ahead enforce their budget with
the same controller as a node; no result is interpolated. Markov prefetching with a fixed threshold
has no controller. For each budget, the table shows the best threshold that met it, chosen in
hindsight, which favors that method.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from bench.prediction.next_request import TEST_FROM, client_hash
from bench.prediction.simulated_cache import Candidate, Cell, Counters, Method
from bench.prediction.traces import Trace
from neuro.learning.prefetch.predictors.online_predictor import CLIENTS_MIN, Predictor

LIFETIMES_S = (300, 3_600)
SHARES = (0.01, 0.1)
"""Cache sizes, as fractions of the total size of all distinct objects."""
BUDGETS = (0.05, 0.10, 0.25)
"""Budgets, in extra origin requests per client request."""
THRESHOLDS = (0.5, 0.25, 0.15)
WASTE_MAX = 0.15
P_MIN = 0.03


METHODS = (
    Method("none"),
    *(Method("refresh-ahead", budget, refreshes=True) for budget in BUDGETS),
    *(Method("markov", threshold=threshold) for threshold in THRESHOLDS),
    *(Method("ours", budget, refreshes=True, fetches=True) for budget in BUDGETS),
)
SHORT_METHODS = tuple(
    method for method in METHODS if method.name != "markov" and method.budget in {None, 0.10}
)


def measure(
    trace: Trace,
    lifetimes_s: tuple[int, ...] = LIFETIMES_S,
    shares: tuple[float, ...] = SHARES,
    compared: tuple[Method, ...] = METHODS,
) -> list[dict[str, Any]]:
    """Return one result row for each TTL, cache size and method."""
    numbers: dict[str, int] = {}
    for request in trace.requests:
        numbers.setdefault(request.url, len(numbers))
    sizes = [1] * len(numbers)
    for request in trace.requests:
        sizes[numbers[request.url]] = request.size_bytes
    grid = [
        (lifetime_s, share, Cell(method, max(1, int(sum(sizes) * share)), lifetime_s, sizes))
        for lifetime_s in lifetimes_s
        for share in shares
        for method in compared
    ]
    before = _replay(trace, [cell for _, _, cell in grid], numbers, sizes)
    rows = []
    base = Counters()
    for (lifetime_s, share, cell), early in zip(grid, before, strict=True):
        counters = cell.counters.since(early)
        if cell.method.name == "none":
            base = counters
        rows.append(
            {"lifetime_s": lifetime_s, "share": share}
            | _compute_metrics(cell.method, counters, base)
        )
    return rows


def _replay(
    trace: Trace, cells: list[Cell], numbers: dict[str, int], sizes: list[int]
) -> list[Counters]:
    """Replay the trace through all cells, and return their counters at the start of scoring."""
    predictor = Predictor()
    test_from = int(len(trace.requests) * TEST_FROM)
    before: list[Counters] = []
    clients_by_url: list[set[int]] = [set() for _ in numbers]
    fetching = [cell for cell in cells if cell.method.fetches]
    following = [cell for cell in cells if cell.method.threshold is not None]
    for at, request in enumerate(trace.requests):
        if at == test_from:
            before = [replace(cell.counters) for cell in cells]
        url, now_s = numbers[request.url], request.at_s
        for cell in cells:
            cell.request(url, now_s)
        client = client_hash(request.client)
        if len(clients_by_url[url]) < CLIENTS_MIN:
            clients_by_url[url].add(client)
        predictor.observe(client, request.url, now_s, request.size_bytes, is_page=request.is_page)
        price = fetching[0].budget
        offers = [
            (
                price.benefit_ratio(each.p, each.size_bytes),
                Candidate(numbers[each.url], each.p, each.size_bytes),
            )
            for each in predictor.candidates(client, now_s, P_MIN)
            if len(clients_by_url[numbers[each.url]]) >= CLIENTS_MIN
        ]
        offers.sort(key=lambda offer: -offer[0])
        for cell in fetching:
            cell.offer(offers, now_s)
        followers = predictor.successors(request.url)
        for cell in following:
            cell.offer(
                (
                    (each.share, Candidate(numbers[each.url], each.share, sizes[numbers[each.url]]))
                    for each in followers
                    if each.share >= (cell.method.threshold or 0) and each.sessions >= 3
                ),
                now_s,
            )
        predictor.learn()
    return before


def _compute_metrics(method: Method, counters: Counters, base: Counters) -> dict[str, Any]:
    requests = max(1, counters.requests)
    return {
        "method": method.name,
        "budget": method.budget,
        "threshold": method.threshold,
        "hit_ratio": round(counters.hits / requests, 4),
        "extra_requests": round(
            (base.hits - counters.hits + counters.fetched - counters.late) / requests, 4
        ),
        "wasted_bytes": round(counters.wasted_bytes / max(1, counters.bytes), 4),
        "fetched": counters.fetched,
        "used": round(counters.used / max(1, counters.fetched), 3),
        "late": counters.late,
    }
