"""All nodes follow the cluster's active model, and no damaged or incomplete model is activated."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.errors import NeuroCacheError
from neuro.features.learning.gpt.model_file import (
    Model,
    ModelInvalid,
    encode_model,
    hash_model,
    read_pretrained,
)
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.train import model_sync
from neuro.features.learning.train.model_sync import (
    CHECK_INTERVAL_S,
    MODELS_MAX,
    REPORT_BYTES_MAX,
    KnownModel,
    ModelRegistry,
    ModelSync,
)
from tests.features.learning.train.training_fakes import MemoryTable
from tests.support.models import make_model

pytestmark = pytest.mark.virtual_time

OLD, NEW = make_model("old"), make_model("new")
CATALOG, PARTS, IN_USE = "models/catalog/", "models/part/", "models/in-use"


@pytest.fixture
def table() -> MemoryTable:
    return MemoryTable()


@pytest.fixture
def sender(tmp_path: Path, table: MemoryTable) -> ModelSync:
    return ModelSync(ModelStore(tmp_path / "1"), table, 1)


@pytest.fixture
def store(tmp_path: Path) -> ModelStore:
    """The model directory of the follower."""
    return ModelStore(tmp_path / "2")


@pytest.fixture
def follower(store: ModelStore, table: MemoryTable) -> ModelSync:
    return ModelSync(store, table, 2)


async def settle() -> None:
    """Let the nodes react to changes, but not reach their next periodic check."""
    await asyncio.sleep(CHECK_INTERVAL_S / 100)


async def register(registry: ModelRegistry, number: int, padding: int = 0) -> str:
    data = bytes([number])
    await registry.add(KnownModel(hash_model(data), number, 1, {"": "x" * padding}), data)
    return hash_model(data)


async def test_node_follows_each_activation_at_once(
    sender: ModelSync, follower: ModelSync, store: ModelStore
) -> None:
    async with follower:
        await settle()
        assert (await follower.describe())["error"] == ""
        old = await sender.add(OLD, should_activate=True)
        new = await sender.add(NEW, should_activate=False)
        await settle()
        assert (old["active"], new["active"]) == (True, False)
        assert store.read(store.find_active()) == OLD
        assert await sender.activate(new["model"]) == {"active": new["model"]}
        await settle()
        assert store.read(store.find_active()) == NEW
        assert await sender.activate("") == {"active": ""}
        await settle()
        assert store.find_active() == ""
        assert (await follower.describe())["error"] == ""


async def test_node_keeps_its_model_until_its_replica_is_current(
    follower: ModelSync, store: ModelStore, table: MemoryTable
) -> None:
    store.activate(store.add(OLD))
    table.is_current.clear()
    async with follower:
        await settle()
        assert store.find_active() == hash_model(OLD)


async def test_corrupt_file_is_repaired_at_the_next_check(
    sender: ModelSync, follower: ModelSync
) -> None:
    await sender.add(OLD, should_activate=True)
    async with follower:
        await settle()
        follower.active_file.write_bytes(OLD[:-1])
        await asyncio.sleep(CHECK_INTERVAL_S)
        assert follower.active_file.read_bytes() == OLD


async def test_damaged_upload_is_stored_nowhere(
    follower: ModelSync, store: ModelStore, table: MemoryTable
) -> None:
    with pytest.raises(ModelInvalid):
        await follower.add(OLD[:-1], should_activate=True)
    assert table.written == []
    assert not store.directory.exists()


@pytest.mark.parametrize("is_missing", [True, False])
async def test_model_with_a_missing_or_altered_part_is_not_activated(
    sender: ModelSync, table: MemoryTable, is_missing: bool
) -> None:
    await sender.add(OLD, should_activate=True)
    await sender.add(NEW, should_activate=False)
    part = f"{PARTS}{hash_model(NEW)}.000"
    await table.put(part, None if is_missing else table.get(part)[::-1])
    with pytest.raises(ModelInvalid, match="incomplete"):
        await sender.activate(hash_model(NEW))
    assert sender.active_name == hash_model(OLD)


async def test_model_is_listed_then_stored_then_activated_once(
    sender: ModelSync, table: MemoryTable
) -> None:
    await sender.add(OLD, should_activate=True)
    await sender.activate(hash_model(OLD))
    assert table.written == [CATALOG + hash_model(OLD), *table.items(PARTS), IN_USE]


async def test_lost_model_is_uploaded_again_at_most_once_per_interval(
    sender: ModelSync,
    follower: ModelSync,
    store: ModelStore,
    table: MemoryTable,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = SimpleNamespace(monotonic=asyncio.get_running_loop().time, time=lambda: 0)
    monkeypatch.setattr(model_sync, "time", clock)
    await sender.add(OLD, should_activate=True)
    for name in table.items(PARTS):
        await table.put(name, None)
    table.write_error = NeuroCacheError("no quorum")
    async with sender:
        await settle()
        assert (await sender.describe())["error"] == "no quorum"
        table.write_error = None
        await table.put(IN_USE, table.get(IN_USE))  # This wakes the node.
        await settle()
        assert table.items(PARTS) == {}
        await asyncio.sleep(CHECK_INTERVAL_S)
    async with follower:
        await settle()
    assert store.read(store.find_active()) == OLD


async def test_sync_error_is_logged_once_and_displayed_until_it_ends(
    sender: ModelSync, follower: ModelSync, store: ModelStore, caplog: pytest.LogCaptureFixture
) -> None:
    await sender.add(OLD, should_activate=True)
    store.directory.touch()
    async with follower:
        await asyncio.sleep(2.5 * CHECK_INTERVAL_S)
        assert "Not a directory" in (await follower.describe())["error"]
        store.directory.unlink()
        await asyncio.sleep(CHECK_INTERVAL_S)
        assert (await follower.describe())["error"] == ""
    assert caplog.messages == ["model sync failed"]


@pytest.mark.parametrize(
    ("recall", "shown"),
    [({"a": 0.0, "b": 1.0, "c": 1.5, "d": "0.5", "e": -0.1}, {"a": 0.0, "b": 1.0}), ([0.5], {})],
)
async def test_only_valid_figures_of_an_uploaded_report_are_displayed(
    sender: ModelSync, recall: Any, shown: dict[str, float]
) -> None:
    data = encode_model(Model(read_pretrained().weights, {"recall": recall}))
    assert (await sender.add(data, should_activate=False))["recall"] == shown


async def test_registry_keeps_the_newest_models_and_the_active_one(table: MemoryTable) -> None:
    registry = ModelRegistry(table)
    active = await register(registry, 0)
    await registry.activate(active)
    names = [await register(registry, number) for number in range(1, MODELS_MAX + 2)]
    await register(registry, MODELS_MAX + 1)  # A model that is sent again displaces nothing.
    kept = [*reversed(names[1:]), active]
    assert [model.name for model in registry.list_all()] == kept
    assert set(table.items(PARTS)) == {f"{PARTS}{name}.000" for name in kept}


async def test_entry_above_the_size_limit_is_rejected_before_any_write(table: MemoryTable) -> None:
    registry = ModelRegistry(table)
    unpadded_bytes = len(table.get(CATALOG + await register(registry, 0)))
    await register(registry, 1, REPORT_BYTES_MAX - unpadded_bytes)
    table.written.clear()
    with pytest.raises(ModelInvalid, match="too large"):
        await register(registry, 2, REPORT_BYTES_MAX - unpadded_bytes + 1)
    assert table.written == []


@pytest.mark.parametrize(("prefix", "error"), [("x", "no model name"), ("", "2 model names")])
async def test_prefix_must_match_exactly_one_model(
    table: MemoryTable, prefix: str, error: str
) -> None:
    registry = ModelRegistry(table)
    for number in range(2):
        await register(registry, number)
    with pytest.raises(ModelInvalid, match=error):
        registry.find(prefix)
