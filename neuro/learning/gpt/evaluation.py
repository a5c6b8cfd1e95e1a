"""Held-out evaluation of a trained model against the node's online predictor.

Each held-out request is predicted from those before it, while the online predictor keeps
learning as it does in a node. The deciding metric is the hit ratio of a simulated prefetching cache
under equal budgets (`neuro.learning.train.policy.scenario_simulation`). Top-k accuracy is only
reported.
"""

from __future__ import annotations

from statistics import fmean
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from neuro.learning.prefetch.predictors.gpt_predictor import ModelPredictor
from neuro.learning.prefetch.predictors.online_predictor import Predictor
from neuro.learning.prefetch.predictors.onnx_inference import OTHER, SPECIAL_COUNT
from neuro.learning.train.confidence_interval import find_bounds
from neuro.learning.train.log_reader import is_page
from neuro.learning.train.policy.prediction_annotated_trace import Access, Traffic, annotate
from neuro.learning.train.policy.scenario_simulation import WINDOW, Conditions, Scenario

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.learning.gpt.dataset import History
    from neuro.learning.prefetch.predictors.onnx_inference import OnnxModel

EVALUATED_MAX: Final = 20_000
"""Requests evaluated: enough for a difference of 1 percentage point to be significant."""
LEARNED_MAX: Final = 200_000
"""Requests that the online predictor sees first. It remembers no more, and they take a minute."""
LIFETIME_S: Final = 300
WARM_WINDOWS: Final = 20
"""Warm-up windows that bring the cache and its budgets to a steady state."""
_BATCH: Final = 256
_TRAIN_EVERY: Final = 8


class Score(NamedTuple):
    """Top-1 and top-10 accuracy of next-request prediction, from 0 to 1."""

    hit_at_1: float
    hit_at_10: float


class HitRatioComparison(NamedTuple):
    """Simulated cache hit ratios without (`node`) and with (`both`) the trained model.

    `lower` and `upper` bound the 95% confidence interval of their difference.
    """

    node: float
    both: float
    lower: float
    upper: float

    @classmethod
    def compare(cls, node: Sequence[float], both: Sequence[float]) -> HitRatioComparison:
        """Compute the mean hit ratios and the 95% confidence interval of their difference.

        `node` and `both` are the hit ratios of the same traffic windows without and with the
        trained model. With fewer than 3 windows, the interval is [-1, 1].
        """
        lower, upper = find_bounds([with_it - own for own, with_it in zip(node, both, strict=True)])
        return cls(fmean(node or [0]), fmean(both or [0]), max(-1.0, lower), min(1.0, upper))


class EvaluationResult(NamedTuple):
    """Accuracy of the online predictor, the model and both combined, and the hit ratio gain."""

    requests: int
    node: Score
    model: Score
    both: Score
    hits: HitRatioComparison

    @property
    def is_improvement(self) -> bool:
        """Whether the model improves the hit ratio with statistical significance."""
        return self.hits.lower > 0


class _Sample(NamedTuple):
    """One request to predict, with its context."""

    tokens: list[int]  # The session's earlier requests.
    url: str
    probabilities: dict[str, float]  # From the online predictor.


def evaluate(
    history: History,
    tokens: np.ndarray,
    trained: OnnxModel,
    since_s: float,
    on_progress: Callable[[float], None] = lambda _: None,
) -> EvaluationResult:
    """Evaluate a trained model against the online predictor on the requests from `since_s` on.

    Earlier requests only train the online predictor.

    Args:
        tokens: The token of each URL in the history, int64 [urls].
    """
    urls = ["http://" + (name if name[0] != "/" else "-" + name) for name in history.urls]
    token_of = {url: int(token) for url, token in zip(urls, tokens, strict=True)}
    names = {token: url for url, token in token_of.items() if token != OTHER}
    requests = sorted(
        (time_s, number, at)
        for number, visit in enumerate(history.sessions)
        for at, time_s in enumerate(visit.times_s.tolist())
    )
    begin = sum(time_s < since_s for time_s, _, _ in requests)
    requests = requests[max(0, begin - LEARNED_MAX) : begin + EVALUATED_MAX]
    predictor, seen = Predictor(), list[Access]()
    waiting: list[_Sample] = []
    ranks: list[tuple[int, int, int]] = []
    for count, (time_s, number, at) in enumerate(requests, 1):
        visit = history.sessions[number]
        client = visit.client & (1 << 64) - 1 or 1
        url = urls[visit.urls[at]]
        probabilities = predictor.next_probabilities(client, time_s)
        # The first request of a session has no context and is not scored.
        if at and time_s >= since_s:
            waiting.append(_Sample(tokens[visit.urls[:at]].tolist(), url, probabilities))
        predictor.observe(client, url, time_s, 1, is_page(url))
        seen.append(Access(time_s, str(client), url, 1, is_page(url)))
        if count % _TRAIN_EVERY == 0:
            predictor.learn()
        if len(waiting) == _BATCH or count == len(requests):
            rows = trained.score([sample.tokens for sample in waiting])
            for sample, row in zip(waiting, rows, strict=True):
                ranks.append(_rank_all(sample, row, token_of, names))
            waiting.clear()
            on_progress(count / len(requests) / 2)
    found = np.array(ranks or [(1_000,) * 3]).T
    node, model, both = (Score(float((row < 1).mean()), float((row < 10).mean())) for row in found)
    hits = compare_hit_ratios(seen, min(begin, LEARNED_MAX), ModelPredictor(trained))
    on_progress(1.0)
    return EvaluationResult(len(ranks), node, model, both, hits)


def compare_hit_ratios(
    accesses: Sequence[Access], first: int, trained: ModelPredictor
) -> HitRatioComparison:
    """Simulate a prefetching cache with and without the trained model, and compare the hit ratios.

    Only the requests from index `first` on are scored; earlier ones warm up the cache and the
    predictors.
    """
    baseline = annotate(accesses, (LIFETIME_S,))[LIFETIME_S]
    with_model = Traffic(list(baseline.requests), baseline.objects)
    numbers = {thing.url: number for number, thing in enumerate(baseline.objects)}
    for at, visit in enumerate(accesses):
        trained.observe(int(visit.client), visit.url, visit.at_s, visit.size_bytes)
        if at >= first:
            offers = dict(baseline.requests[at].candidates)
            for client, each in trained.candidates():
                if client == int(visit.client):
                    offers[numbers[each.url]] = max(each.p, offers.get(numbers[each.url], 0.0))
            likeliest = tuple(sorted(offers.items(), key=lambda offer: -offer[1]))
            with_model.requests[at] = baseline.requests[at]._replace(candidates=likeliest)
    warm = min(WARM_WINDOWS, first // WINDOW)

    def simulate(traffic: Traffic) -> list[float]:
        part, count = traffic.cut(first - warm * WINDOW, len(accesses)), len(traffic.objects)
        scenario = Scenario("", part, [LIFETIME_S] * count, [()] * count, {0: Conditions()})
        return [1 - window.waits / WINDOW for window in scenario.simulate()[warm:]]

    return HitRatioComparison.compare(simulate(baseline), simulate(with_model))


def _rank_all(
    sample: _Sample, row: np.ndarray, token_of: dict[str, int], names: dict[int, str]
) -> tuple[int, int, int]:
    """Return the URL's zero-based rank for the online predictor, the model and both."""
    best = np.argsort(-row[SPECIAL_COUNT:])[:10] + SPECIAL_COUNT
    predicted = {names[int(token)]: float(row[token]) for token in best}
    both = {
        url: sample.probabilities.get(url, 0.0)
        + (float(row[token_of[url]]) if token_of[url] != OTHER else 0.0)
        for url in sample.probabilities.keys() | predicted.keys()
    }
    return (
        _rank(sample.url, sample.probabilities),
        _rank(sample.url, predicted),
        _rank(sample.url, both),
    )


def _rank(url: str, probabilities: dict[str, float]) -> int:
    """Return the URL's zero-based rank by probability, or 1,000 if it is absent."""
    own = probabilities.get(url)
    if own is None:
        return 1_000
    return sum(probability > own for probability in probabilities.values())
