"""Loads and runs the next-page model: the cluster's fine-tuned GPT-2, or else the pretrained one.

ONNX Runtime is loaded in a thread at the first page view that has possible next pages, so a node
without visitors does not pay for it. If a fine-tuned model is damaged or fails, the pretrained one
takes over. Without ONNX Runtime, the pages keep the probabilities that a hand-written formula has
given them.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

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
"""A trained model is named by its SHA-256 digest in hex. This many characters of it are
displayed.
"""
CHECK_S: Final = 4.5
"""The interval at which a node checks whether another prediction model has been activated.

It is shorter than the longest sleep of an idle prediction loop, so the check is due at each wakeup.
"""
RETRY_S: Final = 60.0
"""If ONNX Runtime or the prediction model could not be loaded, the node tries again after this
time.
"""
DISABLE_VARIABLE: Final = "NEUROCACHE_DISABLE_GPT"
"""The environment variable that turns off GPT-2, as in a build without ONNX Runtime. Benchmarks use
it to measure the hand-written formula for next pages alone. It is not a supported setting.
"""


class _Selection(NamedTuple):
    """The fine-tuned model that the model directory marks as active."""

    name: str
    mtime_ns: int
    """The modification time of the model's file. It changes when a corrupt file is replaced, which
    makes the node load the model again.
    """


_NO_SELECTION: Final = _Selection("", 0)
_UNREADABLE_SELECTION: Final = _Selection("", -1)


class ActiveModel(Service):
    """Runs the GPT-2 model that predicts next pages, and loads another one in the background
    whenever the node's model directory marks it as active.
    """

    def __init__(self, model_store: ModelStore | None) -> None:
        self._model_store = model_store
        self._model: OnnxModel | None = None
        self._error = _explain_unavailable()
        self._is_available = not self._error
        self._name = PRETRAINED if self._is_available else ""
        self._is_needed = False
        self._selected: _Selection | None = None  # None until the first load has ended.
        self._rejected = ""
        self._check_s = 0.0
        self._retry_s = inf
        self._loading: asyncio.Task[None] | None = None

    def request_loading(self, predictions: list[NextPages]) -> bool:
        """Start loading the model if it has never been loaded, and one of these page views needs
        it.

        Returns whether the caller must wait for the load to get the model's probabilities.
        """
        if self._selected is not None or not any(each.has_inputs for each in predictions):
            return False
        self._is_needed = True
        self.refresh()
        return self._is_available

    def predict(self, predictions: list[NextPages]) -> None:
        """Let GPT-2 assign a probability to each possible next page of these page views, in place.

        If no model is loaded, the pages keep the probabilities of the hand-written formula.
        """
        self.request_loading(predictions)
        if self._model is not None:
            try:
                self._model.predict(predictions)
            except ModelInvalid as error:
                self._reject(str(error))

    def predict_in_steps(self, predictions: list[NextPages]) -> Iterator[None]:
        """Let GPT-2 assign probabilities to the possible next pages of these page views, in place.

        Yields after each batch, so that other work can run.
        """
        for start in range(0, len(predictions), BATCH_MAX):
            self.predict(predictions[start : start + BATCH_MAX])
            yield

    def refresh(self) -> None:
        """Check in the background whether another prediction model has been activated, and load it
        if so. Call this regularly; it limits the frequency of the checks itself.
        """
        is_due = time.monotonic() >= self._check_s or self._is_first_load_due
        if self._is_available and is_due and self._loading is None:
            self._loading = asyncio.create_task(self._reload(), name="load model")

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        if self._loading is not None:
            await asyncio.wait([self._loading])

    def describe(self) -> LoadedModel:
        """Return the name of the prediction model in use and, if the activated model could not be
        loaded, the reason.
        """
        return {"name": self.name, "error": self._error}

    @property
    def name(self) -> str:
        """The name of the prediction model in use: "pretrained", the start of a fine-tuned model's
        hash, or "" if none can be run.
        """
        return self._name[:SHORT_NAME_LENGTH]

    @property
    def _is_first_load_due(self) -> bool:
        return self._is_needed and self._selected is None

    def _reject(self, reason: str) -> None:
        """Unload a prediction model that has failed while running, and make the next `refresh` load
        the pretrained one.
        """
        _log.warning("model failed", extra={"model": self._name, "reason": reason})
        self._unload(reason)
        self._rejected = reason
        self._check_s = self._retry_s = 0

    def _unload(self, reason: str) -> None:
        self._model = None
        self._name = ""
        self._error = reason

    async def _reload(self) -> None:
        try:
            selected, error = await asyncio.to_thread(self._read_selection)
            is_changed = selected != (self._selected or _NO_SELECTION)
            if is_changed or self._is_first_load_due or time.monotonic() >= self._retry_s:
                if not error and not is_changed:
                    error = self._rejected
                self._retry_s = inf
                self._rejected = ""
                await self._load("" if error else selected.name, error)
                self._selected = selected
        finally:
            self._loading = None
            self._check_s = time.monotonic() + CHECK_S

    async def _load(self, name: str, error: str) -> None:
        """Load the fine-tuned prediction model `name`, or the pretrained one if `name` is empty or
        that model cannot be loaded. `error` is the reason to report for not using the activated
        model.
        """
        try:
            self._model = await asyncio.to_thread(self._open, name)
            self._name = name or PRETRAINED
            self._error = error
        except (ModelInvalid, MlUnavailable, OSError) as failure:
            _log.warning(
                "cannot load the model", extra={"model": name or PRETRAINED, "reason": str(failure)}
            )
            if name and not isinstance(failure, MlUnavailable):
                await self._load("", str(failure))
            else:
                self._unload(str(failure))
                self._retry_s = time.monotonic() + RETRY_S

    def _read_selection(self) -> tuple[_Selection, str]:
        """Return which fine-tuned model the model directory marks as active, and an error message
        if the directory cannot be read.
        """
        if self._model_store is None:
            return _NO_SELECTION, ""
        try:
            name = self._model_store.find_active()
        except OSError as error:  # For example, the directory belongs to another user.
            return _UNREADABLE_SELECTION, str(error)
        if not name:
            return _NO_SELECTION, ""
        return _Selection(name, self._model_store.get_mtime_ns(name)), ""

    def _open(self, name: str) -> OnnxModel:
        if name and self._model_store is not None:
            model = OnnxModel(decode_model(self._model_store.read(name)))
        else:
            model = OnnxModel(read_pretrained())
        trim_heap()
        return model


def _explain_unavailable() -> str:
    """Return why this process cannot run any prediction model, for example because ONNX Runtime is
    missing, or "" if it can.
    """
    if os.environ.get(DISABLE_VARIABLE):
        return f"`{DISABLE_VARIABLE}` is set"
    return explain_missing("onnxruntime") or ""
