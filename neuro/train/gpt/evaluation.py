"""Held-out evaluation of a trained model against the node's online predictor.

Each request of the last day is predicted from those before it, while the online predictor keeps
learning as it does in a node. The deciding metric is the hit ratio of a simulated prefetching cache
under equal budgets (`neuro.train.policy.scenario`). Top-k accuracy is only reported.
"""

from __future__ import annotations

from statistics import fmean
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from neuro.prefetch.predictors.model_predictor import TrainedExpert
from neuro.prefetch.predictors.onnx_inference import OTHER, SPECIAL_COUNT
from neuro.prefetch.predictors.predictor import Predictor
from neuro.train.log_reader import is_page
from neuro.train.policy.annotated_trace import Traffic, Visit, foresee
from neuro.train.policy.scenario import WINDOW, Conditions, Scenario
from neuro.tuning.core.switchback import find_bounds

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.prefetch.predictors.onnx_inference import OnnxExpert
    from neuro.train.gpt.dataset import History

JUDGED_MAX: Final = 20_000
"""Requests evaluated: enough for a difference of 1 percentage point to be significant."""
LEARNED_MAX: Final = 200_000
"""Requests that the online predictor sees first. It remembers no more, and they take a minute."""
LIFETIME_S: Final = 300
WARM_WINDOWS: Final = 20
"""Warm-up windows that bring the cache and its budgets to a steady state."""
_BATCH: Final = 256
_LESSON_EVERY: Final = 8


class Score(NamedTuple):
    """Top-1 and top-10 accuracy of next-request prediction, from 0 to 1."""

    hit_at_1: float
    hit_at_10: float


class Hits(NamedTuple):
    """Hit ratios without (`node`) and with (`both`) the model, and the 95% CI of the gain."""

    node: float
    both: float
    lower: float
    upper: float

    @classmethod
    def compare(cls, node: Sequence[float], both: Sequence[float]) -> Hits:
        """Compare paired per-window hit ratios. With fewer than 3 windows, the CI is [-1, 1]."""
        lower, upper = find_bounds([with_it - own for own, with_it in zip(node, both, strict=True)])
        return cls(fmean(node or [0]), fmean(both or [0]), max(-1.0, lower), min(1.0, upper))


class Verdict(NamedTuple):
    """Accuracy of the online predictor, the model and both combined, and the hit ratio gain."""

    requests: int
    node: Score
    model: Score
    both: Score
    hits: Hits

    @property
    def is_won(self) -> bool:
        """Whether the model improves the hit ratio with statistical significance."""
        return self.hits.lower > 0


class _Question(NamedTuple):
    """One request to predict, with its context."""

    tokens: list[int]  # The session's earlier requests.
    url: str
    chances: dict[str, float]  # From the online predictor.


def compete(
    history: History,
    tokens: np.ndarray,
    expert: OnnxExpert,
    since_s: float,
    on_progress: Callable[[float], None] = lambda _: None,
) -> Verdict:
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
        for number, visit in enumerate(history.visits)
        for at, time_s in enumerate(visit.times_s.tolist())
    )
    begin = sum(time_s < since_s for time_s, _, _ in requests)
    requests = requests[max(0, begin - LEARNED_MAX) : begin + JUDGED_MAX]
    predictor, seen = Predictor(), list[Visit]()
    waiting: list[_Question] = []
    places: list[tuple[int, int, int]] = []
    for count, (time_s, number, at) in enumerate(requests, 1):
        visit = history.visits[number]
        client = visit.client & (1 << 64) - 1 or 1
        url = urls[visit.urls[at]]
        chances = predictor.next_chances(client, time_s)
        # The first request of a session has no context and is not scored.
        if at and time_s >= since_s:
            waiting.append(_Question(tokens[visit.urls[:at]].tolist(), url, chances))
        predictor.observe(client, url, time_s, 1, is_page(url))
        seen.append(Visit(time_s, str(client), url, 1, is_page(url)))
        if count % _LESSON_EVERY == 0:
            predictor.learn()
        if len(waiting) == _BATCH or count == len(requests):
            rows = expert.score([question.tokens for question in waiting])
            for question, row in zip(waiting, rows, strict=True):
                places.append(_place_all(question, row, token_of, names))
            waiting.clear()
            on_progress(count / len(requests) / 2)
    found = np.array(places or [(1_000,) * 3]).T
    node, model, both = (Score(float((row < 1).mean()), float((row < 10).mean())) for row in found)
    hits = count_hits(seen, min(begin, LEARNED_MAX), TrainedExpert(expert))
    on_progress(1.0)
    return Verdict(len(places), node, model, both, hits)


def count_hits(visits: Sequence[Visit], first: int, expert: TrainedExpert) -> Hits:
    """Simulate prefetching with and without the model, and compare hit ratios from `first` on."""
    alone = foresee(visits, (LIFETIME_S,))[LIFETIME_S]
    advised = Traffic(list(alone.requests), alone.things)
    numbers = {thing.url: number for number, thing in enumerate(alone.things)}
    for at, visit in enumerate(visits):
        expert.observe(int(visit.client), visit.url, visit.at_s, visit.size_bytes)
        if at >= first:
            offers = dict(alone.requests[at].offers)
            for client, each in expert.candidates():
                if client == int(visit.client):
                    offers[numbers[each.url]] = max(each.p, offers.get(numbers[each.url], 0.0))
            likeliest = tuple(sorted(offers.items(), key=lambda offer: -offer[1]))
            advised.requests[at] = alone.requests[at]._replace(offers=likeliest)
    warm = min(WARM_WINDOWS, first // WINDOW)

    def play(traffic: Traffic) -> list[float]:
        part, count = traffic.cut(first - warm * WINDOW, len(visits)), len(traffic.things)
        scenario = Scenario("", part, [LIFETIME_S] * count, [()] * count, {0: Conditions()})
        return [1 - window.waits / WINDOW for window in scenario.play()[warm:]]

    return Hits.compare(play(alone), play(advised))


def _place_all(
    question: _Question, row: np.ndarray, token_of: dict[str, int], names: dict[int, str]
) -> tuple[int, int, int]:
    """Return the URL's zero-based rank for the online predictor, the model and both."""
    best = np.argsort(-row[SPECIAL_COUNT:])[:10] + SPECIAL_COUNT
    guessed = {names[int(token)]: float(row[token]) for token in best}
    both = {
        url: question.chances.get(url, 0.0)
        + (float(row[token_of[url]]) if token_of[url] != OTHER else 0.0)
        for url in question.chances.keys() | guessed.keys()
    }
    return (
        _place(question.url, question.chances),
        _place(question.url, guessed),
        _place(question.url, both),
    )


def _place(url: str, chances: dict[str, float]) -> int:
    """Return the URL's zero-based rank by probability, or 1,000 if it is absent."""
    own = chances.get(url)
    if own is None:
        return 1_000
    return sum(chance > own for chance in chances.values())
