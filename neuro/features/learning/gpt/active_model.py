"""The model that a node runs: the cluster's fine-tuned one, or else the pretrained one.

ONNX Runtime is loaded in a thread at the first page view that has candidates, so a node without
visitors does not pay for it. If a fine-tuned model is damaged or fails, the pretrained one takes
over. Without ONNX Runtime, the hand rule's probabilities stay in place.
"""

from __future__ import annotations

import asyncio
import logging
import time
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.features.learning.gpt.inference import BATCH_MAX, OnnxModel
from neuro.features.learning.gpt.model_file import ModelInvalid, decode_model, read_pretrained
from neuro.util.linux_process import trim_heap
from neuro.util.ml_runtime_loader import MlUnavailable, explain_missing
from neuro.util.service import Service

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from neuro.features.learning.gpt.model_store import ModelStore
    from neuro.features.learning.status.prediction import LoadedModel
    from neuro.native import NextPages

_log = logging.getLogger("neuro.learning")

PRETRAINED: Final = "pretrained"
SHORT_NAME_LENGTH: Final = 12
"""Characters of a model's name that are displayed."""
CHECK_S: Final = 4.5
"""Interval of checks for another model. Less than the longest sleep of an idle pipeline."""
RETRY_S: Final = 60.0
"""Time after which loading is tried again if ONNX Runtime could not be unpacked."""


class ActiveModel(Service):
    """Holder of the loaded model, which follows the selection in the node's model directory."""

    def __init__(self, model_store: ModelStore | None) -> None:
        self._model_store = model_store
        self._model: OnnxModel | None = None
        self._error = explain_missing("onnxruntime") or ""
        self._is_available = not self._error
        self._name = PRETRAINED if self._is_available else ""
        self._is_needed = False
        self._selected: tuple[str, int] | None = None  # Name and file modification time.
        self._rejected = ""
        self._check_s, self._retry_s = 0.0, inf
        self._loading: asyncio.Task[None] | None = None
        self.views = self.model_views = 0
        """Page views that had candidates, and those among them that GPT-2 has scored."""

    def is_pending(self, predictions: list[NextPages]) -> bool:
        """Whether predictions need a model that is still being loaded for the first time."""
        if self._selected is not None or not any(each.has_inputs for each in predictions):
            return False
        self._is_needed = True
        self.refresh()
        return self._is_available

    def predict(self, predictions: list[NextPages]) -> None:
        """Replace the hand rule's probabilities, if a model is loaded."""
        if not self.is_pending(predictions) and self._model is not None:
            try:
                self._model.predict(predictions)
            except ModelInvalid as error:
                _log.warning("model failed", extra={"model": self._name, "reason": str(error)})
                self._model, self._name, self._error = None, "", str(error)
                self._rejected, self._check_s, self._retry_s = str(error), 0, 0
        self.views += sum(bool(each.urls) for each in predictions)
        self.model_views += sum(each.is_from_model for each in predictions)

    def predict_in_steps(self, predictions: list[NextPages]) -> Iterator[None]:
        """Like `predict`, but yield after each run of the model."""
        for start in range(0, len(predictions), BATCH_MAX):
            self.predict(predictions[start : start + BATCH_MAX])
            yield

    def refresh(self) -> None:
        """Start loading in the background if the selection may have changed. Call it regularly."""
        is_due = time.monotonic() >= self._check_s or (self._is_needed and self._selected is None)
        if self._is_available and is_due and self._loading is None:
            self._loading = asyncio.create_task(self._reload(), name="load model")

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        if self._loading is not None:
            await asyncio.wait([self._loading])

    def describe(self) -> LoadedModel:
        """Return the name of the model in use, and why the selected one is not."""
        return {"name": self._name[:SHORT_NAME_LENGTH], "error": self._error}

    async def _reload(self) -> None:
        try:
            selected, error = await asyncio.to_thread(self._read_selection)
            is_changed = selected != (self._selected or ("", 0))
            is_first = self._is_needed and self._selected is None
            if is_changed or is_first or time.monotonic() >= self._retry_s:
                error = error or ("" if is_changed else self._rejected)
                self._retry_s, self._rejected = inf, ""
                await self._load("" if error else selected[0], error)
                self._selected = selected
        finally:
            self._loading, self._check_s = None, time.monotonic() + CHECK_S

    async def _load(self, name: str, error: str) -> None:
        """Load a fine-tuned model, or the pretrained one if `name` is empty or fails."""
        try:
            self._model = await asyncio.to_thread(self._open, name)
            self._name, self._error = name or PRETRAINED, error
        except (ModelInvalid, MlUnavailable, OSError) as failure:
            _log.warning(
                "cannot load the model", extra={"model": name or PRETRAINED, "reason": str(failure)}
            )
            if name and not isinstance(failure, MlUnavailable):
                await self._load("", str(failure))
            else:
                self._model, self._name, self._error = None, "", str(failure)
                self._retry_s = time.monotonic() + RETRY_S

    def _read_selection(self) -> tuple[tuple[str, int], str]:
        if self._model_store is None:
            return ("", 0), ""
        try:
            name = self._model_store.find_active()
        except OSError as error:  # For example, the directory belongs to another user.
            return ("", -1), str(error)
        # The modification time detects a corrupt file that has been replaced.
        return (name, self._model_store.get_mtime_ns(name) if name else 0), ""

    def _open(self, name: str) -> OnnxModel:
        if name and self._model_store is not None:
            model = OnnxModel(decode_model(self._model_store.read(name)))
        else:
            model = OnnxModel(read_pretrained())
        trim_heap()
        return model
