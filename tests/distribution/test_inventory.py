"""The notices and the SBOM describe the binary, and undeclared contents fail the build."""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
import sysconfig
from importlib import metadata
from pathlib import Path

import elf_files
import freeze
import h11
import inventory
import pytest
import runtime
from PyInstaller.archive.readers import CArchiveReader

import notices
import python_packages
import sources
from neuro.cli.main import main
from tests.distribution.scripts import load
from tests.support.program import find_single_binary

pytestmark = pytest.mark.slow

SITE = Path(sysconfig.get_path("purelib"))


def make_package(directory: Path, name: str, header: str = "") -> metadata.Distribution:
    (info := directory / "a-1.dist-info").mkdir()
    (info / "METADATA").write_text(f"Name: {name}\nVersion: 1\n{header}\n")
    (info / "LICENSE").write_text("text")
    (info / "RECORD").write_text("a-1.dist-info/LICENSE,,\n")
    return metadata.PathDistribution(info)


def test_sbom_and_notices_list_what_the_binary_contains(tmp_path: Path) -> None:
    program = find_single_binary()
    environment = os.environ | {"NEUROCACHE_CACHE_DIR": str(tmp_path)}
    text = subprocess.check_output([program, "licenses"], env=environment, text=True)
    document = load("packaging/release/sbom.py").describe(program, freeze.PROGRAM.parent, True)
    digest = hashlib.sha256(program.read_bytes()).hexdigest()
    assert document["metadata"]["component"]["hashes"] == [{"alg": "SHA-256", "content": digest}]
    parts = {part["name"]: part for part in document["components"]}
    assert all(f"  {name}" in text and part["purl"] for name, part in parts.items())
    torch = "pytorch" if os.uname().machine == "x86_64" else "torch"  # conda-forge or PyPI
    assert {torch, "react", "ls-qpack", "ngtcp2", "zstd"} <= parts.keys()
    assert not {"pytest", "gunicorn", "werkzeug", "websockets", "setuptools"} & parts.keys()
    for name in ("cpython", "libuv", "libwebp", "nghttp2"):
        assert f":{parts[name]['version']}:" in parts[name]["cpe"]
    patches = [each["diff"]["text"]["content"] for each in parts["ngtcp2"]["pedigree"]["patches"]]
    assert patches == [file.read_text() for file in sources.read_lock()["ngtcp2"].patches]
    for holder in ("LiteSpeed", "Nathaniel J. Smith", "Tatsuhiro Tsujikawa", "Meta Platforms"):
        assert holder in text

    (frozen,) = tmp_path.glob("*/neurocache")
    owners = metadata.packages_distributions()
    for module in CArchiveReader(str(frozen)).open_embedded_archive("PYZ.pyz").toc:
        for owner in owners.get(module, ()):
            assert python_packages.parse_name(owner) in {*parts, "neurocache"}
    listed = [part["version"] for part in document["components"] if "ssl" in part["name"]]
    banner = re.compile(rb"OpenSSL (\d\.\d+\.\d+) +\d+ \w+ 20")
    files = elf_files.find(frozen.parent)
    bundled = {version.decode() for file in files for version in banner.findall(file.read_bytes())}
    assert bundled
    for version in bundled:
        assert any(each.startswith(version) for each in listed)


@pytest.mark.parametrize("file", [Path(pytest.__file__), SITE / "unowned.py"], ids=["dev", "none"])
def test_file_of_an_undeclared_package_fails_the_build(file: Path) -> None:
    assert list(inventory.describe_packages([Path(h11.__file__)], SITE, "runtime"))
    with pytest.raises(inventory.InventoryError, match="a declared package"):
        list(inventory.describe_packages([file], SITE, "runtime"))


@pytest.mark.parametrize("name", ["libreadline.so.8", "libunknown.so.1"])
def test_undeclared_library_fails_the_build(name: str, tmp_path: Path) -> None:
    with pytest.raises(inventory.InventoryError, match="undeclared library"):
        inventory.describe_library(tmp_path / name, tmp_path)


def test_library_of_the_host_fails_a_locked_build(tmp_path: Path) -> None:
    (tmp_path / "python").symlink_to(sys.prefix)
    with pytest.raises(inventory.InventoryError, match="comes from the build host"):
        inventory.describe_program([tmp_path / "libz.so.1"], runtime.Runtime(tmp_path, True))


@pytest.mark.needs("dpkg-query")
def test_library_of_the_host_gets_its_notice_from_dpkg(tmp_path: Path) -> None:
    library = inventory.describe_library(next(Path("/usr/lib").glob("*/libz.so.1")), tmp_path)
    assert (library["name"], library["origin"]) == ("zlib1g", "system")
    assert "Mark Adler" in library["notice"]


@pytest.mark.parametrize(
    ("name", "error"),
    [("h11", "undeclared native code"), ("msgpack", "undeclared library"), ("uvloop", "not for 1")],
)
def test_unreviewed_code_in_a_wheel_fails_the_build(tmp_path: Path, name: str, error: str) -> None:
    with pytest.raises(inventory.InventoryError, match=error):
        inventory.describe_package(make_package(tmp_path, name), [Path("a.libs/libnew.so")])


@pytest.mark.parametrize("header", ["License-Expression: GPL-3.0-only", "Summary: none"])
def test_package_with_gpl_or_no_license_fails_the_build(tmp_path: Path, header: str) -> None:
    component = inventory.describe_package(make_package(tmp_path, "a", header), [])
    with pytest.raises(inventory.InventoryError, match=r"GPL|no license"):
        inventory.write([component], tmp_path)


def test_new_glibc_or_missing_library_fails_the_build(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copy(SITE / "_libvips.abi3.so", tmp_path)
    with pytest.raises(SystemExit, match=r"needs libvips\S+ which is not bundled"):
        elf_files.check_portable(tmp_path)
    monkeypatch.setattr(elf_files, "GLIBC_MINOR", 1)
    with pytest.raises(SystemExit, match=r"needs glibc 2\.\d+"):
        elf_files.check_portable(tmp_path)


def test_licenses_command_prints_the_file_next_to_the_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "executable", str(tmp_path / "neurocache"))
    assert main(["licenses"]) == 1
    (tmp_path / notices.FILE_NAME).write_text("the notices\n")
    assert main(["licenses"]) == 0
    assert capsys.readouterr().out == "the notices\n"
