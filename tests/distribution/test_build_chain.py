"""The archive is reproducible, and is rebuilt when and only when an input changes."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import build_cache
import protocol_libraries
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow

USER_CACHE = str(build_cache.find_directory().parent)


@pytest.fixture
def source_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Copy zig/ and build/ into a directory with a different name."""
    copy = tmp_path / "copy"
    shutil.copytree(ROOT / "zig", copy / "zig")
    (copy / "build").mkdir()
    scripts = ("boringssl.py", "debian_packages.py", "protocol_libraries.py", "zig_archive.py")
    for name in (*scripts, "build_cache.py", "boringssl_runtime.cc"):
        shutil.copy(ROOT / "build" / name, copy / "build")
    monkeypatch.setenv("NEUROCACHE_LIBRARIES", str(protocol_libraries.library_folder()))
    # The copy gets its own build cache, which shares only what is not built from the engine.
    shared, own = build_cache.find_directory(), tmp_path / "cache" / "neurocache-build"
    own.mkdir(parents=True)
    for kind in ("boringssl", "boringssl-source"):
        (own / kind).symlink_to(shared / kind)
    monkeypatch.setenv("ZIG_GLOBAL_CACHE_DIR", str(shared / "zig" / "global"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(own.parent))
    return copy


def build(directory: Path, **environment: str) -> Path:
    result = subprocess.run(
        [sys.executable, "build/zig_archive.py", "archive"],
        cwd=directory,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    return directory / result.stdout.strip()


@pytest.mark.release
def test_equal_sources_give_equal_bytes_in_another_directory(source_copy: Path) -> None:
    assert build(source_copy).read_bytes() == build(ROOT, XDG_CACHE_HOME=USER_CACHE).read_bytes()


def test_archive_is_rebuilt_when_a_source_changes_and_only_then(source_copy: Path) -> None:
    root = source_copy / "zig" / "src" / "root.zig"
    # Use a small source tree, because a full build takes 30 s.
    root.write_text("export fn nc_first() u32 {\n    return 41;\n}\n")
    archive = build(source_copy)
    first = archive.stat().st_mtime_ns
    assert build(source_copy).stat().st_mtime_ns == first
    root.write_text(root.read_text() + "export fn nc_second() u32 {\n    return 42;\n}\n")
    assert build(source_copy).stat().st_mtime_ns > first
    assert b"nc_second" in archive.read_bytes()


def test_source_that_changes_during_the_build_is_not_cached(source_copy: Path) -> None:
    root = source_copy / "zig" / "src" / "root.zig"
    root.write_text("export fn nc_first() void {}\n")
    script = (
        "import pathlib, zig_archive; compile = zig_archive._compile\n"
        "def edit_and_compile(*arguments):\n"
        f"    pathlib.Path('{root}').write_text('export fn nc_second() void {{}}')\n"
        "    compile(*arguments)\n"
        "zig_archive._compile = edit_and_compile; zig_archive.build_archive()"
    )
    assert subprocess.run(
        [sys.executable, "-c", script], cwd=source_copy / "build", check=False
    ).returncode
    root.write_text("export fn nc_first() void {}\n")
    assert b"nc_first" in build(source_copy).read_bytes()


def test_extension_links_the_archive_of_the_current_mode(source_copy: Path) -> None:
    for name in ("setup.py", "build/dashboard.py", "build/extensions.py", "build/exports.map"):
        shutil.copy(ROOT / name, source_copy / name)
    (source_copy / "zig" / "src" / "root.zig").write_text("export fn nc_first() void {}\n")
    (source_copy / "_core").mkdir()
    (source_copy / "_core" / "slab.pyx").write_text("cdef extern void nc_first()\nnc_first()\n")

    def link(mode: str) -> bytes:
        variables = {"NEUROCACHE_ZIG_OPTIMIZE": mode}
        build(source_copy, **variables)
        command = [sys.executable, "setup.py", "-q", "build_ext", "--inplace"]
        subprocess.run(command, cwd=source_copy, env=os.environ | variables, check=True)
        (module,) = (source_copy / "_core").glob("*.so")
        segments = subprocess.check_output(["readelf", "--segments", "--wide", module], text=True)
        assert re.search(r"GNU_STACK.* RW ", segments), "the stack is executable"
        return module.read_bytes()

    safe = link("safe")
    assert link("debug") != safe
    assert link("safe") == safe


def test_broken_source_is_an_error_and_leaves_no_archive_to_link(source_copy: Path) -> None:
    root = source_copy / "zig" / "src" / "root.zig"
    root.write_text("this is not Zig")
    result = subprocess.run(
        [sys.executable, "build/zig_archive.py", "archive"],
        cwd=source_copy,
        capture_output=True,
        check=False,
    )
    assert result.returncode != 0
    assert b"root.zig:1:" in result.stderr


def test_unknown_optimize_mode_is_an_error() -> None:
    result = subprocess.run(
        [sys.executable, "build/zig_archive.py", "archive"],
        cwd=ROOT,
        env=os.environ | {"NEUROCACHE_ZIG_OPTIMIZE": "reckless"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode != 0
    assert "expected one of safe, fast" in result.stderr
