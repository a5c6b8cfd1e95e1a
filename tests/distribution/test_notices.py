"""Third-party notices: derived from the bundled files, and no build with an unknown license."""

from __future__ import annotations

import ssl
import sys
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING

import h11
import pytest

from neuro.cli.main import main
from tests.distribution.scripts import load

if TYPE_CHECKING:
    from types import ModuleType

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def notices() -> ModuleType:
    return load("packaging/notices.py")


@pytest.mark.needs("dpkg-query")
def test_notices_contain_the_license_texts_of_bundled_files(notices: ModuleType) -> None:
    gnutls = next(Path("/usr/lib").glob("*/libgnutls.so.30"))
    described = notices.describe_files([gnutls, Path(h11.__file__), Path(ssl.__file__)])
    assert [notice.name.split()[0] for notice in described] == ["libgnutls.so.30", "h11"]
    text = notices.render(described)
    assert "GNU LESSER GENERAL PUBLIC LICENSE" in text
    assert "Nathaniel J. Smith" in text


@pytest.mark.parametrize("name", ["libreadline.so.8", "libunknown.so.1"])
def test_library_without_reviewed_license_fails_the_build(notices: ModuleType, name: str) -> None:
    with pytest.raises(notices.LicenseError, match="no known license"):
        notices.describe_library(Path("/usr/lib", name))


@pytest.mark.parametrize("header", ["License-Expression: GPL-3.0-only", "Summary: none"])
def test_package_with_gpl_or_no_license_fails_the_build(
    notices: ModuleType, tmp_path: Path, header: str
) -> None:
    directory = tmp_path / "a-1.dist-info"
    directory.mkdir()
    (directory / "METADATA").write_text(f"Name: a\nVersion: 1\n{header}\n")
    (directory / "LICENSE").write_text("text")
    (directory / "RECORD").write_text("a-1.dist-info/LICENSE,,\n")
    with pytest.raises(notices.LicenseError):
        notices.describe_package(metadata.PathDistribution(directory))


def test_licenses_command_prints_the_file_next_to_the_program(
    notices: ModuleType,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "neurocache"))
    assert main(["licenses"]) == 1
    (tmp_path / notices.FILE_NAME).write_text("the notices\n")
    assert main(["licenses"]) == 0
    assert capsys.readouterr().out == "the notices\n"
