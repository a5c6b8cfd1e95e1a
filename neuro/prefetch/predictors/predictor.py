"""What clients will ask for next, and the chance that anybody does.

Owns the settings of the predictor and the words in which it answers. The counting is compiled, in
`_core/predict.pyx`. Never fetches, and never decides what a fetch is worth: that is prefetch_budget.py.

One thread owns a predictor. A request costs some 50 us (`observe` and `candidates` together), so it
belongs behind a queue, not on a request's path.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro import native

if TYPE_CHECKING:
    from neuro.native import VisitModel

LESSONS_MAX: Final = 8
"""Steps of the networks in one call of `learn`, two milliseconds of one core each."""
CANDIDATES_MAX: Final = 10
"""That a node looks at after each request."""
CLIENTS_MIN: Final = 2
"""Who must have asked for a candidate before it is fetched for others."""


@dataclass(frozen=True, slots=True)
class PredictorOptions:
    """Bounds. Memory grows with what is seen, to at most 140 MB with these."""

    urls_max: int = 32_768
    """URLs that are known at a time, 1.3 KB each; the least wanted make room."""
    clients_max: int = 8_192
    """Sessions at a time, 2.2 KB each; the longest silent makes room."""
    contexts_max: int = 131_072
    """Sequences of two and three URLs, 100 bytes each."""
    samples_max: int = 8_192
    """Predictions that are remembered to learn from, 6.9 KB each."""
    horizon_s: float = 300.0
    """A candidate is worth something if anybody asks for it within this time."""


class Candidate(NamedTuple):
    """Something that may be asked for soon."""

    url: str
    p: float
    """Chance that anybody asks for it within the horizon."""
    size_bytes: int
    expert: str
    """Which count speaks most for it."""


class Follower(NamedTuple):
    """Where visitors went next."""

    url: str
    sessions: float
    share: float
    """Of all sessions that went on."""


class Predictor:
    """The predictor of a node."""

    def __init__(self, options: PredictorOptions | None = None) -> None:
        options = options or PredictorOptions()
        self._model: VisitModel = native.VisitModel(
            urls_max=options.urls_max,
            clients_max=options.clients_max,
            contexts_max=options.contexts_max,
            samples_max=options.samples_max,
            horizon_s=options.horizon_s,
        )

    def observe(self, client: int, url: str, now_s: float, size_bytes: int, is_page: bool) -> None:
        """A client has asked for something that may be cached.

        Args:
            client: A keyed hash of 64 bits; 0: unknown, then only the URL is noted.
            now_s: Of any clock that only grows.
            is_page: A document that a person looks at, rather than a part of one.
        """
        self._model.observe(client, url, now_s, size_bytes, is_page)

    def foresee(self, client: int, now_s: float) -> int:
        """Predicts without telling: the client's next request judges the experts and teaches them.

        `candidates` does so too. Gives how many candidates there are.
        """
        return self._model.predict(client, now_s)

    def candidates(self, client: int, now_s: float, p_min: float = 0.02) -> list[Candidate]:
        """What is likely after this client's last request, the likeliest first; at most 40."""
        if not self._model.predict(client, now_s):
            return []
        experts = native.EXPERTS
        return [
            Candidate(url, p, size_bytes, experts[expert])
            for url, p, size_bytes, expert in self._model.candidates(p_min)
        ]

    def next_chances(self, client: int, now_s: float) -> dict[str, float]:
        """For each candidate, the chance that it is the very next request of this client."""
        self._model.predict(client, now_s)
        return dict(self._model.next_chances())

    def set_horizon(self, horizon_s: float) -> None:
        """Within which somebody must ask for a candidate, from now on."""
        self._model.set_horizon(horizon_s)

    def learn(self, lessons_max: int = LESSONS_MAX) -> bool:
        """Lets the networks learn from what came since; True: there may be more to learn.

        Other threads run meanwhile.
        """
        return self._model.learn(lessons_max) == lessons_max

    def followers(self, url: str) -> list[Follower]:
        """Where visitors went from a URL, the most frequent first."""
        return [Follower(*each) for each in self._model.followers(url)]

    def forget_client(self, client: int) -> bool:
        """Forgets a session; what it has taught stays, since nothing there says who it was."""
        return self._model.forget_client(client)

    def forget_urls(self, prefix: str) -> int:
        """Forgets URLs and all that is known of them; gives how many there were."""
        found = [url for url in self._model.urls() if url.startswith(prefix)]
        return sum(map(self._model.forget_url, found))

    def report(self) -> dict[str, Any]:
        """How well each expert foresaw the next request, since the start; plain data for JSON."""
        experts = self._model.report()
        asked = next(iter(experts.values()))["asked"]
        return {
            "evaluated": asked,
            "experts": [
                {
                    "name": name,
                    "top1": record["first"] / max(asked, 1),
                    "top5": record["five"] / max(asked, 1),
                    "top10": record["ten"] / max(asked, 1),
                    "mrr": record["reciprocal"] / max(asked, 1),
                }
                for name, record in experts.items()
            ],
        }
