"""Type stubs for the prefetch model, which predicts the URLs that clients request next."""

from array import array
from typing import Final, final

EXPERTS: Final[tuple[str, ...]]
INPUT_COUNT: Final[int]
WEIGHT_COUNT: Final[int]

@final
class SequenceModel:
    """An online model of request sequences. Not thread-safe; `learn` releases the GIL."""

    def __init__(
        self,
        *,
        urls_max: int,
        clients_max: int,
        contexts_max: int,
        samples_max: int,
        horizon_s: float,
    ) -> None: ...
    def observe(
        self, client: int, url: str, now_s: float, size_bytes: int, is_page: bool
    ) -> None: ...
    def predict(self, client: int, now_s: float) -> int:
        """Predict a client's next requests, and return the number of candidates.

        `candidates` returns them until the next call.
        """

    def candidates(self, probability_min: float) -> list[tuple[str, float, int, int]]:
        """Return the URLs from the last `predict` call that reach `probability_min`, best first.

        Each tuple has the URL, the probability that any client requests it within the time set by
        `set_horizon`, its size in bytes, and the index in `EXPERTS` of the model component that
        supports it most.
        """

    def next_probabilities(self) -> list[tuple[str, float]]:
        """Return (url, probability that this client requests it next) for the last prediction."""

    def set_horizon(self, horizon_s: float) -> None:
        """Set the time span, in seconds, that candidate probabilities refer to."""
    def learn(self, steps_max: int) -> int:
        """Run up to `steps_max` training steps of 1 to 10 ms each, and return how many ran."""

    def successors(self, url: str) -> list[tuple[str, float, float]]:
        """Return the URLs that clients requested directly after `url`.

        Each tuple has the URL, the number of sessions that continued with it, and their fraction of
        all sessions that continued from `url`.
        """

    def forget_client(self, client: int) -> bool: ...
    def forget_url(self, url: str) -> bool: ...
    def urls(self) -> list[str]: ...
    def report(self) -> dict[str, dict[str, float]]:
        """Return the cumulative accuracy counters of each model component, by its name.

        They are the number of predictions evaluated, how often the requested URL was among the top
        1, 5 and 10, and the sum of its reciprocal ranks.
        """

def run_weights(weights: array[float], inputs: array[float]) -> tuple[float, array[float]]:
    """Return the network's output for one input row, and its gradient for each weight."""
