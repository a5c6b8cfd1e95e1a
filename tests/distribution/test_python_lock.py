"""requirements.lock matches pyproject.toml, and installs verify its hashes."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import tomllib
import zipfile
from importlib import metadata
from pathlib import Path

import pytest
import runtime
from packaging.requirements import Requirement

import python_packages
from tests.support.repository import ROOT


@pytest.mark.slow
@pytest.mark.parametrize("group", ["runtime", "dev"])
def test_lock_satisfies_every_direct_and_indirect_requirement(group: str) -> None:
    pins = python_packages.select(group)
    indirect = [text for name in pins for text in metadata.requires(name) or ()]
    for needed in map(Requirement, [*python_packages.read_groups()[group], *indirect]):
        if needed.marker is None or needed.marker.evaluate({"extra": ""}):
            assert pins[python_packages.parse_name(needed.name)].version in needed.specifier


def test_locks_have_one_version_of_torch_and_no_cuda_libraries() -> None:
    pins = python_packages.read_lock()
    wheel = f"torch=={pins['torch'].version}"
    assert python_packages.read_groups()["train"] == [wheel]
    conda_packages = tomllib.loads(runtime.LOCK.read_text())[runtime.TORCH_MACHINE]["torch"]
    assert any(each.startswith(f"py{wheel}=cpu_") for each in conda_packages)
    assert not [name for name in pins if name.startswith(("nvidia", "cuda", "triton"))]


def test_uv_sync_is_constrained_to_the_locked_versions() -> None:
    settings = tomllib.loads(python_packages.PYPROJECT.read_text())["tool"]["uv"]
    assert settings["constraint-dependencies"] == python_packages.format_constraints()


@pytest.mark.slow
@pytest.mark.parametrize("is_intact", [True, False])
def test_install_uses_the_sources_of_pip_and_verifies_hashes(
    tmp_path: Path, is_intact: bool
) -> None:
    wheel = tmp_path / "a-1-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("a-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: a\nVersion: 1\n")
        archive.writestr("a-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr("a-1.dist-info/RECORD", "")
    digest = hashlib.sha256(wheel.read_bytes() if is_intact else b"").hexdigest()
    pins = {"a": python_packages.Pin("1", f"a==1 --hash=sha256:{digest}", frozenset())}
    code = f"from python_packages import *; install({pins}, '-n', '--target={tmp_path}/site')"
    result = subprocess.run(
        [sys.executable, "-c", code],
        cwd=ROOT / "build",
        env=os.environ | {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (tmp_path / "site/a-1.dist-info").exists() == is_intact, result.stderr
    assert is_intact or "Hash mismatch" in result.stderr
