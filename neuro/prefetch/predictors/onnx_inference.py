"""A trained GPT-2 says what visitors ask for next.

Owns the running of a model: one thread, many visits in one call, about 0.2 ms each. Meant for a
thread beside the event loop; the interpreter is free while it computes. Without onnxruntime, or
with a file that is not what it was, there is no expert, and everything else works as before.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from neuro.ml_runtime_loader import open_learning_packages
from neuro.prefetch.predictors.model_card import ModelInvalid, name_model, read_card

if TYPE_CHECKING:
    from collections.abc import Sequence

START: Final = 0
"""The token before the first request of a visit."""
OTHER: Final = 1
"""The token of every URL that the model does not know."""
SPECIAL_COUNT: Final = 2
BATCH_MAX: Final = 64
"""More at once are not faster, and take memory."""


class RuntimeMissing(ModelInvalid):
    """numpy or onnxruntime is not installed."""

    code = "onnxruntime_missing"


class OnnxExpert:
    """One model, ready to be asked. One thread at a time."""

    def __init__(self, model: bytes, *, name: str = "") -> None:
        """Loads a model.

        Args:
            name: its hash, as it is known from elsewhere; checked when given.

        Raises:
            ModelInvalid: the file is damaged or no model of ours.
            RuntimeMissing: what runs models is not installed.
        """
        self.name = name_model(model)
        if name and name != self.name:
            raise ModelInvalid(
                f"model `{name[:12]}` is corrupt: its content does not match its hash"
            )
        self.card = read_card(model)
        open_learning_packages()
        try:
            import numpy  # noqa: PLC0415 (a node without a model needs neither)
            import onnxruntime  # noqa: PLC0415
        except ImportError as error:
            raise RuntimeMissing(
                f"cannot load models: the package {error.name} is missing; run `pip install numpy "
                "onnxruntime`"
            ) from error
        self._numpy = numpy
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        options.log_severity_level = 4  # what fails is raised
        try:
            self._session = onnxruntime.InferenceSession(
                model, options, providers=["CPUExecutionProvider"]
            )
        except Exception as error:  # its errors have no common root
            raise ModelInvalid(f"ONNX Runtime cannot run the model: {str(error)[:200]}") from error
        self._tokens = {url: at + SPECIAL_COUNT for at, url in enumerate(self.card.urls)}

    def find_token(self, url: str) -> int:
        """The token of `http://host/path`, `host/path` or `/path`; logs often name no host."""
        name = url.partition("://")[2] or url
        token = self._tokens.get(name)
        if token is None and not name.startswith("/"):
            token = self._tokens.get("/" + name.partition("/")[2])
        return OTHER if token is None else token

    def predict(
        self, contexts: Sequence[Sequence[int]], count: int = 10
    ) -> list[list[tuple[str, float]]]:
        """For each visit, its tokens in order, the `count` most probable next URLs, best first.

        A probability is that of being the client's very next request. URLs are as the model knows
        them: `host/path`, or only the path where its logs named no host.
        """
        found = []
        for row in self.score(contexts):
            best = self._numpy.argsort(-row[SPECIAL_COUNT:])[:count].tolist()
            found.append([(self.card.urls[at], float(row[at + SPECIAL_COUNT])) for at in best])
        return found

    def score(self, contexts: Sequence[Sequence[int]]) -> Any:
        """Probabilities of the next token after each context: float32 [contexts, vocabulary]."""
        numpy = self._numpy
        rows = [
            self._score(contexts[at : at + BATCH_MAX]) for at in range(0, len(contexts), BATCH_MAX)
        ]
        return numpy.concatenate(rows) if rows else numpy.zeros((0, len(self.card.urls) + 2))

    def _score(self, contexts: Sequence[Sequence[int]]) -> Any:
        numpy = self._numpy
        latest = [[START, *context][-self.card.context :] for context in contexts]
        time = max(map(len, latest))
        input_ids = numpy.zeros((len(latest), time), numpy.int64)
        for at, tokens in enumerate(latest):
            input_ids[at, : len(tokens)] = tokens
        last = numpy.array([[len(tokens) - 1] for tokens in latest], numpy.int64)
        positions = numpy.arange(time, dtype=numpy.int64)
        feed = {"input_ids": input_ids, "position_ids": positions, "last": last}
        (logits,) = self._session.run(["logits"], feed)
        exponents = numpy.exp(logits - logits.max(-1, keepdims=True))
        return exponents / exponents.sum(-1, keepdims=True)
