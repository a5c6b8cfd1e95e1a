"""Builds the Cython extensions and links the engine (see zig_build.py) into one of them.

Cython resolves `cimport neuro._core.slab` through package directories, but the sources are in
`_core/`, and Cython does not know setuptools' `package_dir` mapping. The .pxd and .pyi files are
therefore staged as a package tree under build/out/stage, which serves as Cython's include path and
as mypy's `mypy_path`.
"""

from __future__ import annotations

import gc
import json
import os
import platform
import sys
import sysconfig
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

from setuptools import Extension
from setuptools.command.build_ext import build_ext

import build_cache
import zig_build

if TYPE_CHECKING:
    from collections.abc import Iterable

ROOT = zig_build.ROOT
CORE = ROOT / "_core"
BUILD_BASE = "build/out/setuptools"
TOLD_S = 1.0
"""Faster steps are not reported: they were up to date or trivial."""
STAGE = zig_build.OUT / "stage"
PACKAGE = "neuro._core"

NATIVE_OWNER = "slab"
"""The only extension that links the engine. A second one would duplicate its global state."""
INVENTORY = "libraries.json"
"""Lists the native libraries that were linked, for the SBOM and the license notices."""

COMPILE_FLAGS = (
    *("-std=c11", "-O2", "-g0", "-fPIC", "-fwrapv", "-DNDEBUG", "-fno-sanitize=undefined"),
    *("-fstack-protector-strong", "-fvisibility=hidden", "-ffile-prefix-map=.=neurocache"),
)
IS_DRAFT = os.environ.get("NEUROCACHE_DRAFT") == "1"
"""Set by `make serve` and `make test` to compile missing extensions without optimization, in 1/3 of
the time. Hits are unaffected, because they run entirely in Zig. Any other build replaces these
extensions.
"""
VERSION_SCRIPT = ROOT / "build" / "exports.map"
"""Version script that exports only PyInit_*."""
LINK_FLAGS = (
    # By default, the first link would compile the sanitizer's runtime, which takes 30 s.
    *("-O2", "-fno-sanitize=undefined"),
    "-Wl,--as-needed,--gc-sections,-z,relro,-z,now",
    # Zig's debug objects would imply an executable stack, which glibc 2.41 refuses to load.
    "-Wl,-z,noexecstack",
    f"-Wl,--version-script={VERSION_SCRIPT.relative_to(ROOT)}",
)
NO_COMPILER_RUNTIME = "-rtlib=none"
"""One call into Zig's compiler runtime, such as a 128-bit division, would link all of it, and
replace glibc's faster memcpy and math functions. With this flag, the import fails instead.
Debug builds need the runtime, and so does BoringSSL on AArch64."""

CYTHON_DIRECTIVES = {
    "language_level": "3",
    "embedsignature": True,
    "boundscheck": False,
    "wraparound": False,
    "cdivision": True,
    "initializedcheck": False,
    "freethreading_compatible": False,
}


def stage_declarations() -> Path:
    """Copy the .pxd and .pyi files into a tree with the real package name, and return its root."""
    target = STAGE / "neuro" / "_core"
    target.mkdir(parents=True, exist_ok=True)
    wanted = {"__init__.pxd": b"", "__init__.pyi": b'"""Compiled modules."""\n'}
    for file in sorted([*CORE.glob("*.pxd"), *CORE.glob("*.pyi")]):
        wanted[file.name] = file.read_bytes()
    for name, content in wanted.items():
        _write_if_changed(target / name, content)
    for stale in target.iterdir():
        if stale.name not in wanted:
            stale.unlink()
    _write_if_changed(STAGE / "neuro" / "__init__.pxd", b"")
    return STAGE


def extension_modules() -> list[Extension]:
    """Return an `Extension` named `neuro._core.<stem>` for each _core/*.pyx, before cythonizing."""
    if os.environ.get("NEUROCACHE_SKIP_EXTENSIONS") == "1":
        return []  # The Makefile installs the project while another job builds the extensions.
    return [_extension(file) for file in sorted(CORE.glob("*.pyx"))]


class BuildExtensions(build_ext):
    """A `build_ext` command that builds the engine and the changed Cython extensions."""

    engine: Future[Path]
    link_inputs: Future[list[str]]

    def finalize_options(self) -> None:
        """Default to one parallel compile job per CPU."""
        super().finalize_options()
        self.parallel: bool | int | None
        if self.parallel is None:
            self.parallel = True
        if self.editable_mode:
            # Otherwise `pip install --editable` compiles into a temporary directory that it
            # removes.
            place = f"{sysconfig.get_platform()}-{sys.implementation.cache_tag}"
            self.build_lib = f"{BUILD_BASE}/lib.{place}"
            self.build_temp = f"{BUILD_BASE}/temp.{place}"

    def run(self) -> None:
        """Build the engine, its libraries and the extensions that are out of date."""
        if not self.extensions:
            return
        inventory = json.dumps(zig_build.describe_libraries(), indent=1)
        with build_cache.using_zig_caches(), ThreadPoolExecutor(2) as beside:
            self.engine = beside.submit(zig_build.build_engine)
            # The engine takes longest, so it gets priority. On Linux, this affects one thread.
            os.nice(10)
            self.link_inputs = beside.submit(zig_build.build_libraries)
            translate(self.extensions)
            super().run()
        for directory in (CORE, Path(self.build_lib, "neuro", "_core")):
            _write_if_changed(directory / INVENTORY, inventory.encode())

    def build_extensions(self) -> None:
        """Compile the extensions with `zig cc`, slowest first."""
        use_zig_cc(self.compiler)
        self.extensions.sort(key=lambda each: Path(each.sources[0]).stat().st_size, reverse=True)
        super().build_extensions()

    def build_extension(self, extension: Extension) -> None:
        """Compile one extension, and print the duration unless it was up to date."""
        built = Path(self.get_ext_fullpath(extension.name))
        if extension.name == f"{PACKAGE}.{NATIVE_OWNER}":
            if not built.exists():
                self.compile_early(extension)
            extension.extra_objects += [str(self.engine.result()), *self.link_inputs.result()]
            if zig_build.optimize_mode() == "debug" or platform.machine() != "x86_64":
                extension.extra_link_args.remove(NO_COMPILER_RUNTIME)
        track_options(extension, built)
        draft_mark = zig_build.OUT / f"{built.name}.draft"
        if IS_DRAFT:
            extension.extra_compile_args.append("-O0")
        elif draft_mark.exists():
            built.unlink(missing_ok=True)
            draft_mark.unlink()
        started_s = time.time()
        super().build_extension(extension)
        if IS_DRAFT and built.stat().st_mtime >= started_s:
            draft_mark.touch()
        duration_s = time.time() - started_s
        if duration_s > TOLD_S:
            print(f"  compiled {extension.name} in {duration_s:.0f} s", file=sys.stderr, flush=True)

    def compile_early(self, extension: Extension) -> None:
        """Replace the extension's C sources with objects, while Zig is still compiling."""
        extension.extra_objects += self.compiler.compile(
            extension.sources,
            output_dir=self.build_temp,
            include_dirs=extension.include_dirs,
            extra_postargs=[*extension.extra_compile_args, *(["-O0"] if IS_DRAFT else [])],
        )
        extension.sources = []


def translate(modules: list[Extension]) -> None:
    """Cythonize the extensions, replacing their .pyx sources with C files in build/out/cython."""
    from Cython.Build import cythonize  # noqa: PLC0415  (metadata commands need no Cython)

    gc.disable()  # Garbage collection would take 1/3 of the time and free nothing.
    translated = cythonize(
        modules,
        build_dir="build/out/cython",
        include_path=[str(stage_declarations().relative_to(ROOT))],
        compiler_directives=CYTHON_DIRECTIVES,
        quiet=True,
    )
    for module, result in zip(modules, translated, strict=True):
        module.sources = result.sources


def track_options(extension: Extension, built: Path) -> None:
    """Rebuild the extension when its target, flags or linked files change.

    Modification times do not show this, because a cached engine can be older than the extension.
    """
    linked = [name for name in extension.extra_objects if not name.endswith(f"{NATIVE_OWNER}.o")]
    options = [zig_build.zig_target(), *COMPILE_FLAGS, *LINK_FLAGS, *linked]
    stamp = zig_build.OUT / f"{built.name}.options"
    _write_if_changed(stamp, "\n".join(options).encode())
    extension.depends += _relative([stamp])


def use_zig_cc(compiler: Any) -> None:
    """Configure a distutils compiler to use `zig cc`, without the interpreter's own flags."""
    command = [str(zig_build.find_zig()), "cc", "-target", zig_build.zig_target(), "-mcpu=baseline"]
    # Debian's pyconfig.h includes a header in /usr/include, which `zig cc` does not search. Add
    # that directory last, so that Zig's own libc headers take precedence.
    beside = str(Path(sysconfig.get_path("include")).parent)
    compiler.set_executables(
        compiler_so=[*command, "-idirafter", beside], linker_so=[*command, "-shared"]
    )
    compiler.set_library_dirs([])
    os.environ.update(zig_build.zig_environment())


def _extension(file: Path) -> Extension:
    return Extension(
        f"{PACKAGE}.{file.stem}",
        [str(file.relative_to(ROOT))],
        include_dirs=["zig/include"],
        extra_compile_args=list(COMPILE_FLAGS),
        extra_link_args=[*LINK_FLAGS, NO_COMPILER_RUNTIME],
        depends=_relative([*CORE.glob("*.pxd"), *ROOT.glob("zig/include/*.h"), VERSION_SCRIPT]),
    )


def _relative(files: Iterable[Path]) -> list[str]:
    return [str(file.relative_to(ROOT)) for file in sorted(files)]


def _write_if_changed(path: Path, content: bytes) -> None:
    """Write a file only if its content changes, because Cython and distutils compare timestamps."""
    if not path.exists() or path.read_bytes() != content:
        path.write_bytes(content)
