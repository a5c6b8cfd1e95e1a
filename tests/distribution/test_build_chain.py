"""The engine is reproducible, builds from each kind of source, and is rebuilt only if needed."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

import build_cache
import sources
import zig_build
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow

SMALL_ENGINE = "export fn nc_first() void {}\n"


@dataclass(frozen=True)
class Checkout:
    """A copy of the native sources, with a build cache that has no engine."""

    root: Path

    @classmethod
    def create(cls, directory: Path) -> Checkout:
        root = directory / "copy"
        for name in ("zig", "build", "packaging/licenses"):
            shutil.copytree(ROOT / name, root / name, ignore=shutil.ignore_patterns("out"))
        shutil.copy(ROOT / "setup.py", root)
        (cache := directory / "neurocache-build").mkdir()
        for pattern in ("source-*", "patched-*", "libraries", "zig"):
            for shared in build_cache.find_directory().glob(pattern):
                (cache / shared.name).symlink_to(shared)
        return cls(root)

    def remove_from_cache(self, *patterns: str) -> None:
        for pattern in patterns:
            for link in self.root.parent.glob(f"neurocache-build/{pattern}"):
                link.unlink()

    def write_engine(self, text: str) -> None:
        (self.root / "zig" / "src" / "root.zig").write_text(text)

    def run(self, *command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        environment = os.environ | {"XDG_CACHE_HOME": str(self.root.parent)} | variables
        return subprocess.run(
            command, cwd=self.root, env=environment, capture_output=True, text=True, check=False
        )

    def build(self, *arguments: str, **variables: str) -> list[Path]:
        result = self.run(sys.executable, "build/zig_build.py", *arguments, **variables)
        assert result.returncode == 0, result.stderr
        return [Path(word) for word in result.stdout.split()]

    def link(self, **variables: str) -> Path:
        (core := self.root / "_core").mkdir(exist_ok=True)
        (core / "slab.pyx").write_text("cdef extern void nc_first()\nnc_first()\n")
        result = self.run(sys.executable, "setup.py", "-q", "build_ext", "--inplace", **variables)
        assert result.returncode == 0, result.stderr
        (module,) = core.glob("*.so")
        return module


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Checkout:
    """A shared copy, because Zig compiles build.zig again for each path."""
    return Checkout.create(tmp_path_factory.mktemp("checkout"))


def hash_objects(file: str) -> str:
    """Hash an object or an archive's members. Their names contain paths, but are not linked."""
    command = ["ar", "p", file] if file.endswith(".a") else ["cat", file]
    return hashlib.sha256(subprocess.check_output(command)).hexdigest()


def read_elf(file: Path, *options: str) -> str:
    return subprocess.check_output(["readelf", "--wide", *options, file], text=True)


def test_engine_is_rebuilt_when_a_source_changes_and_only_then(checkout: Checkout) -> None:
    checkout.write_engine(SMALL_ENGINE)
    checkout.build("engine")
    assert checkout.run(sys.executable, "build/zig_build.py", "engine").stderr == ""
    checkout.write_engine(f"{SMALL_ENGINE}export fn nc_second() void {{}}\n")
    assert b"nc_second" in checkout.build("engine")[0].read_bytes()


def test_source_that_changes_during_the_build_is_not_cached(checkout: Checkout) -> None:
    checkout.write_engine("export fn nc_before() void {}\n")
    script = (
        "import pathlib, zig_build\n"
        "zig_build.run = lambda *_, **__: pathlib.Path('zig/src/root.zig').write_text('')\n"
        "zig_build.build_engine()"
    )
    result = checkout.run(sys.executable, "-c", script, PYTHONPATH="build")
    assert "changed during the build" in result.stderr
    checkout.write_engine("export fn nc_before() void {}\n")
    assert b"nc_before" in checkout.build("engine")[0].read_bytes()


def test_extension_links_the_engine_of_the_current_mode(checkout: Checkout) -> None:
    checkout.write_engine(SMALL_ENGINE)
    safe = checkout.link(NEUROCACHE_ZIG_OPTIMIZE="safe").read_bytes()
    debug = checkout.link(NEUROCACHE_ZIG_OPTIMIZE="debug")
    assert re.search(r"GNU_STACK.* RW ", read_elf(debug, "--segments")), "the stack is executable"
    assert debug.read_bytes() != safe
    assert checkout.link(NEUROCACHE_ZIG_OPTIMIZE="safe").read_bytes() == safe


def test_broken_source_is_an_error(checkout: Checkout) -> None:
    checkout.write_engine("this is not Zig")
    result = checkout.run(sys.executable, "build/zig_build.py", "engine")
    assert result.returncode != 0
    assert "root.zig:1:" in result.stderr


def test_unknown_optimize_mode_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NEUROCACHE_ZIG_OPTIMIZE", "reckless")
    with pytest.raises(SystemExit, match="expected one of safe, fast"):
        zig_build.build_engine()


@pytest.mark.parametrize("name", sorted(file.stem for file in ROOT.glob("_core/*.pyx")))
def test_extension_is_hardened_and_needs_only_an_old_glibc(name: str) -> None:
    module = next(ROOT.glob(f"_core/{name}.{sys.implementation.cache_tag}-*.so"))
    text = read_elf(module, "--segments", "--dynamic", "--dyn-syms")
    assert "GNU_RELRO" in text and "BIND_NOW" in text
    assert re.search(r"GNU_STACK.* RW ", text), "the stack is executable"
    assert not re.search(r"\((RPATH|RUNPATH)\)", text)
    assert set(re.findall(r"Shared library: \[lib(\w+)", text)) <= {"c", "dl", "m", "pthread", "rt"}
    assert max(map(int, re.findall(r"@GLIBC_2\.(\d+)", text))) <= 28


@pytest.mark.release
@pytest.mark.root
@pytest.mark.parametrize("step", ["engine", "libraries"])
def test_offline_build_with_only_git_gives_equal_bytes(tmp_path: Path, step: str) -> None:
    copy = Checkout.create(tmp_path)
    copy.remove_from_cache("source-*", "patched-*", "libraries")
    sources.save_archives(tmp_path / "sources")
    (programs := tmp_path / "bin").mkdir()
    (programs / "git").symlink_to(str(shutil.which("git")))  # It applies the libraries' patches.
    variables = (f"PATH={programs}", f"NEUROCACHE_SOURCES={tmp_path}/sources")
    offline = ("unshare", "--net", "env", *variables)
    command = (sys.executable, "build/zig_build.py", step)
    expected = subprocess.check_output(command, cwd=ROOT, text=True)
    result = copy.run(*offline, *command)
    assert result.returncode == 0, result.stderr
    for built, file in zip(result.stdout.split(), expected.split(), strict=True):
        assert built != file
        assert hash_objects(built) == hash_objects(file), built


@pytest.mark.release
@pytest.mark.needs("apt-get")
def test_engine_tests_pass_with_debian_sources_when_archives_disappear(tmp_path: Path) -> None:
    copy = Checkout.create(tmp_path)
    names = [pin.name for pin in sources.read_lock().values() if pin.debian_package]
    copy.remove_from_cache("libraries", *(f"source-{name}" for name in names))
    lock = copy.root / "build" / "sources.toml"
    lock.write_text(re.sub(r'(?m)^release = ".*"', 'release = "0.0.0"', lock.read_text()))
    warnings = copy.run(sys.executable, "build/sources.py").stderr
    assert re.findall(r"this build uses Debian's (\w+)", warnings) == names, warnings
    copy.build("test", NEUROCACHE_ZIG_OPTIMIZE="debug")


@pytest.mark.release
@pytest.mark.needs("pkg-config")
def test_system_library_is_linked_dynamically(tmp_path: Path) -> None:
    copy = Checkout.create(tmp_path)
    copy.write_engine('export fn nc_first() void { _ = @import("c").zlibVersion(); }\n')
    module = copy.link(NEUROCACHE_SYSTEM_LIBRARIES="zlib")
    assert "[libz.so.1]" in read_elf(module, "--dynamic")
    inventory = json.loads(module.with_name("libraries.json").read_text())
    assert [each["name"] for each in inventory if each["origin"] == "system"] == ["zlib"]
