"""Online predictor of the URLs that clients will request next.

This is the Python interface to the compiled model in `_core/prefetch_model.pyx`. `prefetch_budget`
decides which candidates are fetched. A predictor is not thread-safe. A request costs about 50 us
(`observe` plus `candidates`), so it must stay off the request path.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro import native

if TYPE_CHECKING:
    from neuro.native import SequenceModel
    from neuro.telemetry.schemas.prediction import Accuracy

TRAIN_STEPS_MAX: Final = 8
"""Training steps per call of `learn`, 2 ms of CPU time each."""
CANDIDATES_MAX: Final = 10
"""Candidates that a node considers after each request."""
CLIENTS_MIN: Final = 2
"""Distinct clients that must have requested a URL before it may be prefetched."""


@dataclass(frozen=True, slots=True)
class PredictorOptions:
    """Size limits and time horizon of the predictor. The defaults use at most 140 MB."""

    urls_max: int = 32_768
    """URLs tracked, 1.3 KB each. The least requested are evicted."""
    clients_max: int = 8_192
    """Sessions tracked, 2.2 KB each. The longest idle is evicted."""
    contexts_max: int = 131_072
    """Sequences of two and three URLs tracked, 100 bytes each."""
    samples_max: int = 8_192
    """Past predictions kept as training samples, 6.9 KB each."""
    horizon_s: float = 300.0
    """Time within which a candidate must be requested to count as useful."""


class Candidate(NamedTuple):
    """A URL that is predicted to be requested soon and could be prefetched."""

    url: str
    p: float
    """Probability that any client requests it within the horizon."""
    size_bytes: int
    expert: str
    """Name of the predictor component that supports it most."""


class Successor(NamedTuple):
    """A URL that clients requested directly after a given URL, with its frequency."""

    url: str
    sessions: float
    share: float
    """Fraction of the sessions that continued from the given URL."""


class Predictor:
    """Online model that learns from client requests and predicts the next URLs."""

    def __init__(self, options: PredictorOptions | None = None) -> None:
        options = options or PredictorOptions()
        self._model: SequenceModel = native.SequenceModel(
            urls_max=options.urls_max,
            clients_max=options.clients_max,
            contexts_max=options.contexts_max,
            samples_max=options.samples_max,
            horizon_s=options.horizon_s,
        )

    def observe(self, client: int, url: str, now_s: float, size_bytes: int, is_page: bool) -> None:
        """Record a client's request for a cacheable URL.

        Args:
            client: A 64-bit keyed hash of the client. With 0 (unknown), only the URL is recorded.
            now_s: Time on any monotonic clock.
            is_page: Whether the URL is a document rather than a subresource.
        """
        self._model.observe(client, url, now_s, size_bytes, is_page)

    def predict(self, client: int, now_s: float) -> int:
        """Predict a client's next request, and return the number of candidate URLs instead of a
        list.

        The prediction is remembered, so that the client's actual next request scores and trains the
        model.
        """
        return self._model.predict(client, now_s)

    def candidates(self, client: int, now_s: float, p_min: float = 0.02) -> list[Candidate]:
        """Return up to 40 URLs likely to follow the client's last request, likeliest first."""
        if not self._model.predict(client, now_s):
            return []
        experts = native.EXPERTS
        return [
            Candidate(url, p, size_bytes, experts[expert])
            for url, p, size_bytes, expert in self._model.candidates(p_min)
        ]

    def next_probabilities(self, client: int, now_s: float) -> dict[str, float]:
        """Return each candidate URL's probability of being this client's very next request."""
        self._model.predict(client, now_s)
        return dict(self._model.next_probabilities())

    def set_horizon(self, horizon_s: float) -> None:
        """Set the time within which a candidate must be requested to count as useful."""
        self._model.set_horizon(horizon_s)

    def learn(self, steps_max: int = TRAIN_STEPS_MAX) -> bool:
        """Train the networks on new samples, and return whether more may remain.

        The GIL is released during training.
        """
        return self._model.learn(steps_max) == steps_max

    def successors(self, url: str) -> list[Successor]:
        """Return the URLs that clients requested after `url`, most frequent first."""
        return [Successor(*each) for each in self._model.successors(url)]

    def forget_client(self, client: int) -> bool:
        """Erase a client's session and return whether it existed. Anonymous aggregates remain."""
        return self._model.forget_client(client)

    def forget_urls(self, prefix: str) -> int:
        """Erase all that was learned about URLs with this prefix, and return their number."""
        found = [url for url in self._model.urls() if url.startswith(prefix)]
        return sum(map(self._model.forget_url, found))

    def report(self) -> Accuracy:
        """Return each component's cumulative top-k accuracy and mean reciprocal rank, as JSON."""
        experts = self._model.report()
        evaluated = next(iter(experts.values()))["asked"]
        return {
            "evaluated": int(evaluated),
            "experts": [
                {
                    "name": name,
                    "top1": record["first"] / max(evaluated, 1),
                    "top5": record["five"] / max(evaluated, 1),
                    "top10": record["ten"] / max(evaluated, 1),
                    "mrr": record["reciprocal"] / max(evaluated, 1),
                }
                for name, record in experts.items()
            ],
        }
