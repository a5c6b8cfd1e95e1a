"""Tests that a node syncs the cluster's models and survives missing or corrupt files."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from neuro.cli.main import main
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.system.local_table import LocalTable
from neuro.features.learning.counts.erasure import ErasureSync
from neuro.features.learning.gpt.model_file import ModelInvalid, hash_model
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.status.prediction import Forgotten
from neuro.features.learning.train.model_sync import (
    MODELS_MAX,
    KnownModel,
    ModelRegistry,
    ModelSync,
)
from tests.support.lifecycle import enter_service, exit_service
from tests.support.models import make_model
from tests.support.node_process import served, wait_until
from tests.support.waiting import wait_for


async def test_model_arrives_without_its_uploader_and_only_if_complete(tmp_path: Path) -> None:
    table, old, new = LocalTable(tmp_path), make_model("/old"), make_model("/new")
    giver, folder = ModelSync(ModelStore(tmp_path / "1"), table, 1), ModelStore(tmp_path / "2")
    await giver.add(old, should_activate=True)
    await giver.add(new, should_activate=False)
    await table.put(f"models/part/{hash_model(new)}.000", None)
    taker = ModelSync(folder, table, 2)
    async with taker:
        with pytest.raises(ModelInvalid, match="incomplete"):
            await taker.activate(hash_model(new))
        await wait_for(lambda: folder.find_active() == hash_model(old))
        await giver.add(new, should_activate=True)
        await wait_for(lambda: folder.find_active() == hash_model(new))


async def test_active_model_that_the_table_has_lost_is_restored_from_a_file(tmp_path: Path) -> None:
    table, model, store = LocalTable(tmp_path), make_model("/a"), ModelStore(tmp_path / "2")
    sender = ModelSync(ModelStore(tmp_path / "1"), table, 1)
    await sender.add(model, should_activate=True)
    for name in [*table.items("models/catalog/"), *table.items("models/part/")]:
        await table.put(name, None)
    async with sender, ModelSync(store, table, 2):
        await wait_for(lambda: store.find_active() == hash_model(model))


async def test_the_cluster_remembers_its_newest_models_and_the_active_one(tmp_path: Path) -> None:
    record = ModelRegistry(table := LocalTable(tmp_path))
    names = [hash_model(bytes([at])) for at in range(MODELS_MAX + 2)]
    for at, name in enumerate(names):
        await record.add(KnownModel(name, at, 1, {}), bytes([at]))
        if at == 0:
            await record.activate(name)
    known = [model.name for model in record.list_all()]
    assert known == [*reversed(names[2:]), names[0]], "the one in use is not forgotten"
    assert record.active_name == names[0]
    assert len(table.items("models/part/")) == len(known)
    await record.activate("")
    assert record.active_name == ""
    for start in ("x", ""):
        with pytest.raises(ModelInvalid, match="expected exactly one match"):
            record.find(start)


async def test_what_one_node_is_told_to_forget_all_forget_once(tmp_path: Path) -> None:
    table, forgotten = LocalTable(tmp_path), dict[int, list[str]]()

    def make_node(number: int) -> ErasureSync:
        async def forget(prefix: str) -> Forgotten:
            forgotten.setdefault(number, []).append(prefix)
            return {"forgotten": number}

        return ErasureSync(table, forget, tmp_path / str(number), number)

    nodes = [make_node(1), make_node(2)]
    for node in nodes:
        await enter_service(node)
    await asyncio.sleep(0)
    try:
        assert await nodes[0].forget_urls("http://a/") == {"forgotten": 1, "is_replicated": True}
        async with asyncio.timeout(30):
            while 2 not in forgotten:
                await asyncio.sleep(0.01)
    finally:
        for node in nodes:
            await exit_service(node)
    assert forgotten == {1: ["http://a/"], 2: ["http://a/"]}


async def test_long_urls_never_keep_later_ones_from_being_forgotten(tmp_path: Path) -> None:
    async def forget(_: str) -> Forgotten:
        return {"forgotten": 0}

    table = LocalTable(tmp_path)
    forgetting = ErasureSync(table, forget, tmp_path, 1)
    for letter in "abcd":
        await forgetting.forget_urls("http://site/" + letter * 25_000)
    (told,) = table.items("models/erased-prefixes").values()
    assert b"/ddd" in told
    assert b'"http://site/"' in told, "a node that was down still erases the older ones"
    assert len(told) <= SYSTEM_VALUE_BYTES_MAX, (
        "the cluster would permanently reject a larger value"
    )


@pytest.mark.slow
def test_ctl_activates_a_file_and_returns_to_an_earlier_model(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with served(tmp_path, "--origin", "http://127.0.0.1:9") as node:

        def activate(model: str) -> str:
            command = ["ctl", "predict", "model", "activate", model, "--timeout", "60s"]
            assert main([*command, "--admin", str(node.admin)]) == 0
            return capsys.readouterr().out.strip()

        def list_active() -> list[str]:
            models = node.get_json("/api/v1/models")[1]["models"]
            return [each["model"] for each in models if each["active"]]

        for name in ("old", "new"):
            (tmp_path / f"{name}.model").write_bytes(make_model(f"/{name}"))
        old, new = activate(str(tmp_path / "old.model")), activate(str(tmp_path / "new.model"))
        assert list_active() == [new] != [old]
        assert [activate(old[:6])] == list_active() == [old]
        assert (activate("pretrained"), list_active()) == ("pretrained", [])
        next(tmp_path.rglob(f"{new}*.model")).write_bytes(b"damaged")
        activate(new)

        def read_model() -> Any:
            return node.get_json("/api/v1/prediction")[1]["next"]["model"]

        wait_until(lambda: read_model()["name"] == new, "the model is loaded")
        file = next(tmp_path.rglob(f"{new}*.model"))
        wait_until(lambda: file.read_bytes() != b"damaged", "the file is repaired")
