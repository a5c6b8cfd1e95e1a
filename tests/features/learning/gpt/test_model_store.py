"""The model directory is bounded, and marks only an intact model as active."""

from __future__ import annotations

import os
import zlib
from pathlib import Path

import pytest

from neuro.features.learning.gpt.model_file import (
    MODEL_BYTES_MAX,
    SUFFIX,
    ModelInvalid,
    decode_model,
    read_pretrained,
)
from neuro.features.learning.gpt.model_store import FILES_MAX, ModelStore
from tests.support.models import make_model


def test_oldest_models_are_deleted_but_not_the_active_one_or_other_files(tmp_path: Path) -> None:
    store, names = ModelStore(tmp_path), []
    foreign = tmp_path / f"backup{SUFFIX}"
    foreign.touch()
    os.utime(foreign, (0, 0))
    for number in range(1, FILES_MAX + 3):
        names.append(store.add(make_model(str(number))))
        os.utime(store.locate(names[-1]), (number, number))
        store.activate(names[0])
    kept = {file.stem for file in tmp_path.glob(f"*{SUFFIX}")}
    assert kept == {"backup", names[0], *names[-FILES_MAX:]}


def test_file_that_is_no_model_or_has_changed_is_not_activated(tmp_path: Path) -> None:
    store = ModelStore(tmp_path)
    intact, changed, invalid = map(store.add, [make_model("a"), make_model("b"), b"no model"])
    store.activate(intact)
    store.locate(changed).write_bytes(make_model("c"))
    for name in (changed, invalid):
        with pytest.raises(ModelInvalid):
            store.activate(name)
    assert store.find_active() == intact
    store.activate("")
    assert store.find_active() == ""


def test_unchanged_selection_is_not_written(tmp_path: Path) -> None:
    ModelStore(tmp_path / "models").activate("")
    assert not (tmp_path / "models").exists()


@pytest.mark.parametrize("content", [b"../secret\n", b"\xff"])
def test_selection_that_is_no_digest_is_ignored(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "active").write_bytes(content)
    assert ModelStore(tmp_path).find_active() == ""


def test_file_above_the_size_limit_is_rejected() -> None:
    padding = MODEL_BYTES_MAX - len(make_model(""))
    decode_model(make_model("x" * padding))
    with pytest.raises(ModelInvalid, match="too large"):
        decode_model(make_model("x" * (padding + 1)))


@pytest.mark.parametrize("report", [b"[]", b"{", b"[" * 100_000], ids=len)
def test_report_that_is_no_json_object_is_rejected(report: bytes) -> None:
    tag, version, _ = make_model("").split(b" ", 2)
    body = report + b"\n" + read_pretrained().weights
    with pytest.raises(ModelInvalid, match="not a JSON object"):
        decode_model(b"%b %b %08x\n%b" % (tag, version, zlib.crc32(body), body))
