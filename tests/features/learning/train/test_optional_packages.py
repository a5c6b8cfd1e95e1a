"""numpy, torch and onnxruntime are optional: no entry point imports them while it is loaded.

The small binary lacks them, and the large one makes them importable only on request.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from neuro.util import ml_runtime_loader

WITHOUT_PACKAGES = """
import sys
sys.modules.update(numpy=None, torch=None, onnxruntime=None)
"""
IMPORT_ENTRY_POINTS = """
import importlib, pathlib, neuro
root = pathlib.Path(neuro.__path__[0])
for file in root.rglob("*.py"):
    parts = file.relative_to(root.parent).with_suffix("").parts
    is_training = parts[-1] in ("network", "examples", "training", "pretraining", "generated_sites") or (
        parts[-2] == "ppo" and parts[-1] in ("reference", "ppo")
    ) or parts[-2:] in (("eviction", "traces"), ("eviction", "generated_traffic"))
    if parts[-1] != "__main__" and (not is_training or parts[-1] == "job"):
        importlib.import_module(".".join(parts).removesuffix(".__init__"))
"""


def run_without_packages(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", WITHOUT_PACKAGES + program, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_commands_and_jobs_load_without_optional_packages() -> None:
    done = run_without_packages(IMPORT_ENTRY_POINTS)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_training_without_torch_reports_the_missing_package() -> None:
    program = "from neuro.cli.main import main; sys.exit(main())"
    done = run_without_packages(program, "train-job", "gpt", "--models", "models", "access.log")
    assert (done.returncode, done.stderr) == (1, "")
    error = "cannot train: the package torch is missing; run `make torch` in the source tree"
    assert json.loads(done.stdout) == {"error": error, "code": "missing"}


def test_installation_without_a_source_tree_is_advised_to_use_pip(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "torch", None)
    monkeypatch.setattr(ml_runtime_loader, "_MAKEFILE", tmp_path / "Makefile")
    assert "pip install '.[train]'" in str(ml_runtime_loader.explain_missing("torch"))
