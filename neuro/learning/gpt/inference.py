"""Runs GPT-2 on ONNX Runtime, without torch, for a batch of page views at a time."""

from __future__ import annotations

from typing import Final

from neuro import native
from neuro.learning.gpt.model_file import GRAPH_FILE, WEIGHTS_LOCATION, Model, ModelInvalid
from neuro.util.ml_runtime_loader import MlUnavailable, enable_ml_packages, explain_missing

BATCH_MAX: Final = 64
"""Page views per run, which bounds the working memory."""
_ERROR_CHARS_MAX: Final = 200


class OnnxModel:
    """A loaded model. It runs on the calling thread."""

    def __init__(self, model: Model) -> None:
        """Load a model. The first call takes about 0.5 s, so do not make it on an event loop.

        Raises:
            ModelInvalid: ONNX Runtime rejects the graph or the weights.
            MlUnavailable: numpy or onnxruntime is not installed, or could not be unpacked.
        """
        if reason := explain_missing("numpy", "onnxruntime"):
            raise MlUnavailable(reason)
        enable_ml_packages("inference")
        try:
            import numpy  # noqa: PLC0415 (a node without visitors needs neither)
            import onnxruntime  # noqa: PLC0415
        except ImportError as error:
            raise MlUnavailable(f"cannot import ONNX Runtime: {error}") from error
        self._numpy = numpy
        self._weights = numpy.frombuffer(model.weights, numpy.uint8).copy()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        options.enable_mem_pattern = False  # It would be planned again for each batch size.
        options.log_severity_level = 4  # Failures are raised, so do not log them.
        try:
            options.add_external_initializers_from_files_in_memory(
                [WEIGHTS_LOCATION], [self._weights], [len(self._weights)]
            )
            self._session = onnxruntime.InferenceSession(
                GRAPH_FILE.read_bytes(), options, providers=["CPUExecutionProvider"]
            )
        except Exception as error:  # ONNX Runtime errors have no common base class.
            raise _describe_failure(error) from error

    def predict(self, predictions: list[native.NextPages]) -> None:
        """Replace the hand rule's probabilities in the predictions that have inputs.

        Raises:
            ModelInvalid: The network fails, or its output is not a probability.
        """
        described = [each for each in predictions if each.has_inputs]
        for start in range(0, len(described), BATCH_MAX):
            batch = described[start : start + BATCH_MAX]
            tokens, features = (
                self._numpy.frombuffer(each, "float32") for each in native.pack_inputs(batch)
            )
            feed = {
                "tokens": tokens.reshape(-1, native.HISTORY_MAX, native.TOKEN_SIZE),
                "features": features.reshape(-1, native.CANDIDATES_MAX, native.FEATURE_COUNT),
            }
            try:
                (output,) = self._session.run(["probabilities"], feed)
                native.set_probabilities(batch, output.tobytes())
            except Exception as error:
                raise _describe_failure(error) from error


def _describe_failure(error: Exception) -> ModelInvalid:
    return ModelInvalid(f"ONNX Runtime cannot run the model: {str(error)[:_ERROR_CHARS_MAX]}")
