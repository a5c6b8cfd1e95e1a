"""Tests that ML packages next to the frozen binary are importable, even if partly bundled."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from neuro.util.ml_runtime_loader import (
    MlUnavailable,
    enable_training_packages,
    explain_missing,
    find_onnx_runtime,
)

FROZEN = """
import sys, types
sys.frozen, sys.executable = True, sys.argv[1]
part = types.ModuleType("part")  # frozen with none of its modules
part.__path__ = []
sys.modules["part"] = part
from neuro.util.ml_runtime_loader import enable_training_packages
print(enable_training_packages())
import part.rest, learned.nn
print(part.rest.name, learned.nn.name)
"""


def test_modules_beside_the_program_are_found(tmp_path: Path) -> None:
    for file in (
        "training/packages/learned/__init__.py",
        "training/packages/learned/nn.py",
        "training/library/part/rest.py",
    ):
        path = tmp_path / "learning" / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("name = __name__")
    words = [sys.executable, "-c", FROZEN, str(tmp_path / "neurocache")]
    done = subprocess.run(words, capture_output=True, text=True, check=True)
    assert done.stdout == "True\npart.rest learned.nn\n"


def test_an_installation_by_pip_is_left_alone() -> None:
    before = list(sys.meta_path)
    assert not enable_training_packages()
    assert sys.meta_path == before
    assert explain_missing("json") is None
    assert "absent is missing" in str(explain_missing("json", "absent"))


def test_slim_binary_names_the_download(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "neurocache"))
    assert "download `neurocache-linux-" in str(explain_missing("torch"))
    (tmp_path / "learning").mkdir()
    assert explain_missing("torch") is None


def test_failed_unpacking_is_reported_and_retried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    launcher = tmp_path / "sh"
    (tmp_path / "learning").mkdir()
    monkeypatch.setenv("NEUROCACHE_PROGRAM", str(launcher))
    state = {"frozen": True, "executable": str(launcher), "meta_path": list(sys.meta_path)}
    for name, value in state.items():
        monkeypatch.setattr(sys, name, value, raising=False)
    launcher.touch(0o755)
    for script, reason in (("echo disk full >&2; exit 1", "disk full"), ("kill -9 $$", "SIGKILL")):
        launcher.write_text(f"#!/bin/sh\n{script}")
        with pytest.raises(MlUnavailable, match=reason):
            find_onnx_runtime()
    launcher.write_text(f"#!/bin/sh\nprintf {tmp_path}")
    library = tmp_path / "packages/onnxruntime/capi/libonnxruntime.so.1"
    library.parent.mkdir(parents=True)
    library.touch()
    assert find_onnx_runtime() == library


@pytest.mark.slow
@pytest.mark.extended
def test_packages_start_no_telemetry_and_need_no_temporary_directory(tmp_path: Path) -> None:
    if reason := explain_missing("torch", "onnxruntime"):
        pytest.skip(reason)
    script = (
        "from neuro.features.learning.gpt import inference, model_file;"
        "inference.OnnxModel(model_file.read_pretrained());"
        "from neuro.util import ml_runtime_loader; ml_runtime_loader.enable_training_packages();"
        "import torch; torch.optim.AdamW([torch.ones(1)]).step()"
    )
    environment = dict.fromkeys(("HOME", "TMPDIR"), str(tmp_path))
    subprocess.run([sys.executable, "-c", script], env=environment, check=True)
    assert not list(tmp_path.iterdir())
