"""Runs GPT-2 on ONNX Runtime, without torch, for a batch of page views at a time."""

from __future__ import annotations

from typing import Final

from neuro import native
from neuro.features.learning.gpt.model_file import GRAPH_FILE, WEIGHTS_LOCATION, Model, ModelInvalid
from neuro.features.learning.gpt.onnx_runtime import OnnxError, Session

BATCH_MAX: Final = 32
"""The most page views that one run of GPT-2 processes, which bounds its working memory."""
_ERROR_CHARS_MAX: Final = 200


class OnnxModel:
    """The next-page model, loaded into ONNX Runtime. Inference runs on the calling thread."""

    def __init__(self, model: Model) -> None:
        """Load the next-page model into ONNX Runtime. The first load in a process takes 0.1 to 1 s,
        so do not call this on an event loop.

        Raises:
            ModelInvalid: ONNX Runtime rejects the graph or the weights.
            MlUnavailable: onnxruntime is not installed, or could not be unpacked.
        """
        try:
            self._session = Session(GRAPH_FILE.read_bytes(), WEIGHTS_LOCATION, model.weights)
        except OnnxError as error:
            raise _describe_failure(error) from error

    def predict(self, predictions: list[native.NextPages]) -> None:
        """Run GPT-2 on page views, and store the probability of each possible next page in place.

        Views for which no model inputs were computed are skipped.

        Raises:
            ModelInvalid: The network fails, or its output is not a probability.
        """
        described = [each for each in predictions if each.has_inputs]
        for start in range(0, len(described), BATCH_MAX):
            batch = described[start : start + BATCH_MAX]
            tokens, features = native.pack_inputs(batch)
            count = len(batch)
            inputs = {
                b"tokens": (tokens, (count, native.HISTORY_MAX, native.TOKEN_SIZE)),
                b"features": (features, (count, native.CANDIDATES_MAX, native.FEATURE_COUNT)),
            }
            try:
                output = self._session.run(inputs, b"probabilities", (count, native.CANDIDATES_MAX))
                native.set_probabilities(batch, output)
            except (OnnxError, ValueError) as error:
                raise _describe_failure(error) from error


def _describe_failure(error: Exception) -> ModelInvalid:
    return ModelInvalid(f"ONNX Runtime cannot run the model: {str(error)[:_ERROR_CHARS_MAX]}")
