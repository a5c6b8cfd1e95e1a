"""An activated model drives prefetching on a running edge, and a corrupt one has no effect."""

from __future__ import annotations

import asyncio
import functools
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")
pytest.importorskip("onnxruntime")

import numpy as np

from neuro.learning.gpt.model import GptConfig
from neuro.learning.gpt.onnx_export import write_model
from neuro.learning.gpt.training_loop import fit
from neuro.learning.prefetch import predictor_thread
from neuro.learning.prefetch.predictors.model_card import ModelCard
from neuro.learning.prefetch.predictors.model_store import ModelStore
from tests.support.prefetch import GENEROUS, TTL_S, request_many

START, NEXT = 2, 3


@functools.cache
def make_model() -> bytes:
    """Return a model that predicts /next after /start."""
    visits = [np.array([0, START, NEXT])] * 64
    config = GptConfig(vocab_size=5, n_positions=8, n_embd=16, n_layer=1, dropout=0.0)
    return write_model(
        fit(visits, config, steps_max=80), ModelCard(("/start", "/next", "/other"), 8, {})
    )


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_active_model_is_queried(
    origin: Any, start_edge: Any, tmp_path: Path, is_damaged: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(predictor_thread, "REPORT_S", 0.0)
    folder = ModelStore(tmp_path / "models")
    name = folder.add(make_model())
    if is_damaged:
        folder.activate(name)
        (folder.directory / f"{name}.onnx").write_bytes(b"nonsense")
    for path in (b"/start", b"/other"):
        origin.gives(path, b"page", b"Cache-Control: max-age=600", b"Content-Type: text/html")
    origin.gives(
        b"/next", b"next", b"Cache-Control: max-age=%d" % TTL_S, b"Content-Type: text/html"
    )
    settings = replace(GENEROUS, models=folder.directory)
    async with start_edge(origin.url, prediction=settings) as edge:
        prediction = edge.service.prediction
        for visitor in range(1, 20):  # The table never sees /next after /start.
            await request_many(edge, f"127.0.1.{visitor}", [b"/start", b"/other"], 1)
        for client in (1, 2):
            await request_many(edge, f"127.0.2.{client}", [b"/next"], 1)
        async with asyncio.timeout(60):
            while prediction.describe()["next"]["urls"] < 3:
                await asyncio.sleep(0.05)
            if not is_damaged:
                # A model that was active during these visits would have lost its weight by now.
                folder.activate(name)
            while not (state := prediction.describe()["next"])["model"]["name"]:
                await asyncio.sleep(0.05)
            assert name.startswith(state["model"]["name"])
            assert bool(state["model"]["error"]) == is_damaged
            while not is_damaged and not prediction.describe()["from_model"]["fetched"]:
                # The next page has now expired and is not being requested.
                await asyncio.sleep(TTL_S + 0.2)
                visitor += 1
                await request_many(edge, f"127.0.1.{visitor}", [b"/start"], 1)
