"""Models are stored by content hash. The pretrained one takes over from a damaged one."""

from __future__ import annotations

import asyncio
import math
from array import array
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro.features.learning.gpt import active_model
from neuro.features.learning.gpt.active_model import ActiveModel
from neuro.features.learning.gpt.model_file import (
    Model,
    ModelInvalid,
    decode_model,
    encode_model,
    read_pretrained,
)
from neuro.features.learning.gpt.model_store import FILES_MAX, ModelStore
from neuro.util.ml_runtime_loader import MlUnavailable
from tests.support.models import make_model
from tests.support.navigation import teach


def fill_weights(value: float) -> bytes:
    return encode_model(
        Model((array("f", [value]) * (len(read_pretrained().weights) // 4)).tobytes(), {})
    )


async def predict(model: ActiveModel) -> bool:
    """Let the model follow its directory, and return whether it scores a page view."""
    pages = teach(["/a", "/b"], 3).predict("/a")
    model.request_loading([pages])
    async with model:
        model.refresh()
    model.predict([pages])
    return pages.is_from_model


async def refresh(model: ActiveModel) -> str:
    """Let the model follow its directory without a page view, and return its name."""
    async with model:
        model.refresh()
    return model.describe()["name"]


@pytest.fixture(autouse=True)
def _check_without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(active_model, "CHECK_S", 0)


def test_active_file_survives_the_deletion_of_old_ones(tmp_path: Path) -> None:
    store = ModelStore(tmp_path / "models")
    assert store.find_active() == ""
    store.activate(first := store.add(make_model("first")))
    *_, last = [store.add(make_model(str(number))) for number in range(FILES_MAX)]
    assert store.find_active() == first
    assert store.locate(first).exists() and store.locate(last).exists()
    assert len(list(store.directory.iterdir())) <= FILES_MAX + 2, "no partial file is left"


async def test_runtime_is_not_loaded_before_the_first_candidate() -> None:
    model = ActiveModel(None)
    model.predict([teach(["/a"]).predict("/a")])
    async with model:
        model.refresh()
    assert (model._model, model.describe()) == (None, {"name": "pretrained", "error": ""})
    assert await predict(model)


async def test_pretrained_model_takes_over_until_a_corrupt_file_is_repaired(tmp_path: Path) -> None:
    store, data = ModelStore(tmp_path), make_model("a")
    store.activate(name := store.add(data))
    store.locate(name).write_bytes(data[:-1])
    assert await predict(model := ActiveModel(store))
    assert model.describe() == {
        "name": "pretrained",
        "error": f"model `{name[:12]}` is corrupt: its content does not match its hash",
    }
    await asyncio.sleep(0.02)  # The modification time must differ.
    store.add(data)
    assert await predict(model)
    assert model.describe() == {"name": name[:12], "error": ""}


async def test_pretrained_model_takes_over_from_one_that_overflows(tmp_path: Path) -> None:
    store = ModelStore(tmp_path)
    store.activate(store.add(fill_weights(1e30)))
    assert not await predict(model := ActiveModel(store))
    for _ in range(2):
        assert await predict(model)
        assert model.describe()["name"] == "pretrained"
        assert "expected 0 to 1" in model.describe()["error"]


async def test_unreadable_directory_is_reported_until_it_is_gone(tmp_path: Path) -> None:
    (directory := tmp_path / "models").touch()
    assert await predict(model := ActiveModel(ModelStore(directory)))
    assert "models" in model.describe()["error"]
    directory.unlink()
    assert await predict(model)
    assert model.describe() == {"name": "pretrained", "error": ""}


async def test_hand_rule_predicts_until_the_runtime_can_be_unpacked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(_: Model) -> None:
        raise MlUnavailable("disk full")

    monkeypatch.setattr(active_model, "RETRY_S", 0)
    with monkeypatch.context() as patch:
        patch.setattr(active_model, "OnnxModel", fail)
        assert not await predict(model := ActiveModel(None))
    assert model.describe() == {"name": "", "error": "disk full"}
    assert await predict(model)
    assert model.describe() == {"name": "pretrained", "error": ""}


async def test_new_selection_is_loaded_after_a_model_has_failed(tmp_path: Path) -> None:
    store, model = ModelStore(tmp_path), ActiveModel(ModelStore(tmp_path))
    store.activate(store.add(fill_weights(1e30)))
    assert not await predict(model)
    store.activate(name := store.add(make_model("a")))
    assert await predict(model)
    assert model.describe() == {"name": name[:12], "error": ""}


async def test_selection_is_read_at_the_first_candidate_and_then_at_intervals(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(active_model, "time", clock)
    monkeypatch.setattr(active_model, "CHECK_S", 10)
    store, model = ModelStore(tmp_path), ActiveModel(ModelStore(tmp_path))
    first, second = store.add(make_model("a")), store.add(make_model("b"))
    assert await refresh(model) == "pretrained"
    store.activate(first)
    assert await refresh(model) == "pretrained"
    assert await predict(model)
    store.activate(second)
    assert await refresh(model) == first[:12]
    clock.monotonic = lambda: 10
    assert await refresh(model) == second[:12]


@pytest.mark.parametrize(
    ("error", "is_fine_tuned"), [(MlUnavailable("disk full"), True), (ModelInvalid("bad"), False)]
)
async def test_load_without_a_fallback_is_tried_once_per_interval(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    error: Exception,
    is_fine_tuned: bool,
) -> None:
    def fail(_: Model) -> None:
        raise error

    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(active_model, "time", clock)
    monkeypatch.setattr(active_model, "OnnxModel", fail)
    store, model = ModelStore(tmp_path), ActiveModel(ModelStore(tmp_path))
    store.activate(store.add(make_model("a")) if is_fine_tuned else "")
    for _ in range(2):
        assert not await predict(model)
    assert caplog.messages == ["cannot load the model"]
    clock.monotonic = lambda: active_model.RETRY_S
    await refresh(model)
    assert caplog.messages == ["cannot load the model"] * 2


async def test_without_the_runtime_nothing_is_loaded_or_waited_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(active_model, "explain_missing", lambda _: "no runtime")
    model = ActiveModel(None)
    assert not model.request_loading([teach(["/a", "/b"], 3).predict("/a")])
    assert not await predict(model)
    assert model.describe() == {"name": "", "error": "no runtime"}


async def test_benchmarks_can_disable_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NEUROCACHE_DISABLE_GPT", "1")
    model = ActiveModel(None)
    assert not await predict(model)
    assert model.describe() == {"name": "", "error": "`NEUROCACHE_DISABLE_GPT` is set"}


async def test_views_with_candidates_are_scored_once_the_model_has_loaded() -> None:
    model, site = ActiveModel(None), teach(["/a", "/b"], 3)
    async with model:
        assert model.request_loading([site.predict("/a")])
        model.predict([site.predict("/a")])
    assert not model.request_loading([site.predict("/a")])
    model.predict(views := [site.predict("/a"), teach(["/a"]).predict("/a")])
    assert [view.is_from_model for view in views] == [True, False]


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"\x08\x09onnx", "not a NeuroCache model file"),
        (make_model("").replace(b"gpt2 ", b"gpt2 9", 1), "another version"),
        (make_model("")[:-4], "does not match its checksum"),
        (encode_model(Model(bytes(8), {})), "has 8 bytes of weights"),
        (fill_weights(math.nan), "not a finite number"),
    ],
    ids=range(5),
)
def test_unusable_file_is_rejected_with_the_reason(data: bytes, error: str) -> None:
    with pytest.raises(ModelInvalid, match=error):
        decode_model(data)


@settings(max_examples=50, deadline=None)
@given(st.integers(0, 200) | st.integers(0, 100_000), st.binary(max_size=3))
def test_damaged_file_is_rejected_or_has_the_same_content(at: int, replacement: bytes) -> None:
    data = make_model("a")
    try:
        model = decode_model(data[:at] + replacement + data[at + 1 :])
    except ModelInvalid:
        return
    assert model == decode_model(data)
