"""Next-URL inference with a trained GPT-2 model on ONNX Runtime.

Inference is single-threaded and batched, takes about 0.2 ms per session, and releases the GIL. Run
it off the event loop. If ONNX Runtime is missing or the file is corrupt, the node works without the
model.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from neuro.learning.prefetch.predictors.model_card import ModelInvalid, hash_model, read_card
from neuro.util.ml_runtime_loader import enable_ml_packages

if TYPE_CHECKING:
    from collections.abc import Sequence

START: Final = 0
"""Token that precedes the first request of a session."""
OTHER: Final = 1
"""Token for every URL outside the model's vocabulary."""
SPECIAL_COUNT: Final = 2
BATCH_MAX: Final = 64
"""Maximum sessions per batch. Larger batches use more memory and are no faster."""


class RuntimeMissing(ModelInvalid):
    """Error raised when numpy or onnxruntime is not installed."""

    code = "onnxruntime_missing"


class OnnxModel:
    """A loaded ONNX model that predicts a session's next URL. Not thread-safe."""

    def __init__(self, model: bytes, *, name: str = "") -> None:
        """Load a model from the bytes of an ONNX file.

        Args:
            name: The expected SHA-256 hex digest, verified if given.

        Raises:
            ModelInvalid: The file is corrupt or not a NeuroCache model.
            RuntimeMissing: numpy or onnxruntime is not installed.
        """
        self.name = hash_model(model)
        if name and name != self.name:
            raise ModelInvalid(
                f"model `{name[:12]}` is corrupt: its content does not match its hash"
            )
        self.card = read_card(model)
        enable_ml_packages()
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
        options.log_severity_level = 4  # Failures are raised, so do not log them.
        try:
            self._session = onnxruntime.InferenceSession(
                model, options, providers=["CPUExecutionProvider"]
            )
        except Exception as error:  # ONNX Runtime errors have no common base class.
            raise ModelInvalid(f"ONNX Runtime cannot run the model: {str(error)[:200]}") from error
        self._tokens = {url: at + SPECIAL_COUNT for at, url in enumerate(self.card.urls)}

    def tokenize(self, url: str) -> int:
        """Return the token for `http://host/path`, `host/path` or `/path`; `OTHER` if unknown.

        Falls back to the path alone, because training logs often have no host.
        """
        name = url.partition("://")[2] or url
        token = self._tokens.get(name)
        if token is None and not name.startswith("/"):
            token = self._tokens.get("/" + name.partition("/")[2])
        return OTHER if token is None else token

    def predict(
        self, contexts: Sequence[Sequence[int]], count: int = 10
    ) -> list[list[tuple[str, float]]]:
        """Return the `count` likeliest next URLs with their probabilities, for each context.

        A context is a session's tokens in order. URLs have the form `host/path`, or `/path` if the
        training logs had no host.
        """
        found = []
        for row in self.score(contexts):
            best = self._numpy.argsort(-row[SPECIAL_COUNT:])[:count].tolist()
            found.append([(self.card.urls[at], float(row[at + SPECIAL_COUNT])) for at in best])
        return found

    def score(self, contexts: Sequence[Sequence[int]]) -> Any:
        """Return next-token probabilities for each context: float32 [batch, vocab]."""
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
