"""The wheel and the sdist are complete, and build on a host without a C compiler."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tarfile
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

from tests.support.repository import ROOT, name_of, tracked_files

BUILD_INPUTS = ("neuro", "_core", "zig", "build", "packaging", "tests", "bench", "docs")
TOP_FILES = {"setup.py", "pyproject.toml", "requirements.lock", "Makefile", "README.md", "LICENSE"}


def run(*command: str, cwd: Path, **environment: str) -> None:
    result = subprocess.run(
        command,
        cwd=cwd,
        env=os.environ | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout


@pytest.fixture(scope="module")
def source_archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("sdist")
    arguments = ("--sdist", "--no-isolation", "--outdir", str(target), str(ROOT))
    run(sys.executable, "-m", "build", *arguments, cwd=target)
    (archive,) = target.glob("*.tar.gz")
    return archive


@pytest.mark.release
def test_source_archive_has_every_source(source_archive: Path) -> None:
    with tarfile.open(source_archive) as archive:
        present = {name.partition("/")[2] for name in archive.getnames()}
    expected = {
        name for file in tracked_files() if (name := name_of(file)).split("/")[0] in BUILD_INPUTS
    }
    assert (expected | TOP_FILES) - present == set()
    assert not [name for name in present if name.endswith((".so", ".o", ".a", ".pyc"))]


@pytest.mark.release
def test_wheel_builds_from_the_source_archive_without_a_c_compiler(
    source_archive: Path, tmp_path: Path
) -> None:
    subprocess.run(["tar", "--no-same-owner", "-xf", source_archive, "-C", tmp_path], check=True)
    (source,) = (path for path in tmp_path.iterdir() if path.is_dir())
    flags = source / "build" / "extensions.py"
    text = flags.read_text()
    assert '"-O2"' in text
    # This builds much faster, and speed is not measured here.
    flags.write_text(text.replace('"-O2"', '"-O0"'))
    run(
        *(sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", str(tmp_path)),
        cwd=source,
        CC="false",
    )
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
        archive.extractall(tmp_path / "site")
    modules = sorted(file.stem for file in (ROOT / "_core").glob("*.pyx"))
    for module in modules:
        assert any(re.fullmatch(rf"neuro/_core/{module}\.cpython-\S+\.so", name) for name in names)
    assert {"neuro/py.typed", "neuro/_core/slab.pyi"} <= names
    assert {name.split("/")[0] for name in names} == {
        "neuro",
        f"neurocache-{PROJECT_VERSION}.dist-info",
    }
    text = (tmp_path / "site/neuro/THIRD_PARTY_NOTICES.txt").read_text()
    assert all(f"\n{name} " in text.lower() for name in ("boringssl", "nghttp3", "react"))
    imports = "; ".join(f"import neuro._core.{module}" for module in modules)
    check = f"{imports}; import neuro; assert neuro.__file__.startswith({str(tmp_path)!r})"
    run(sys.executable, "-c", check, cwd=tmp_path, PYTHONPATH=str(tmp_path / "site"))


PROJECT_VERSION = metadata.version("neurocache")


def test_version_is_the_package_s_own() -> None:
    import neuro

    assert neuro.__version__ == PROJECT_VERSION
