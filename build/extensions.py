"""Builds the Cython extensions and links the Zig archive (see zig_archive.py) into one of them.

Cython resolves `cimport neuro._core.slab` through package directories, but the sources are in
`_core/`, and Cython does not know setuptools' `package_dir` mapping. The .pxd and .pyi files are
therefore staged as a package tree under build/out/stage, which serves as Cython's include path and
as mypy's `mypy_path`.
"""

from __future__ import annotations

import gc
import os
import shutil
import sys
import sysconfig
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

from setuptools import Extension
from setuptools.command.build_ext import build_ext

import build_cache
import protocol_libraries
import zig_archive

if TYPE_CHECKING:
    from collections.abc import Iterable

ROOT = zig_archive.ROOT
CORE = ROOT / "_core"
BUILD_BASE = "build/out/setuptools"
TOLD_S = 1.0
"""Faster steps are not reported: they were up to date or trivial."""
STAGE = zig_archive.OUT / "stage"
PACKAGE = "neuro._core"

NATIVE_OWNER = "slab"
"""The only extension that links the archive. A second one would duplicate its global state."""

COMPILE_FLAGS = ("-std=c11", "-O2", "-g0", "-fvisibility=hidden", "-ffile-prefix-map=.=neurocache")
IS_DRAFT = os.environ.get("NEUROCACHE_DRAFT") == "1"
"""Set by `make serve` to compile missing extensions without optimization, in 1/3 of the time. Hits
are unaffected, because they run entirely in Zig. Any other build replaces these extensions.
"""
VERSION_SCRIPT = ROOT / "build" / "exports.map"
"""Version script that exports only PyInit_*. Both gcc's linker and Zig's support it."""
LINK_FLAGS = (
    "-Wl,--as-needed",
    # Zig's debug objects would imply an executable stack, which glibc 2.41 refuses to load.
    "-Wl,-z,noexecstack",
    f"-Wl,--version-script={VERSION_SCRIPT.relative_to(ROOT)}",
)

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
    """A `build_ext` command that builds the Zig archive and the changed Cython extensions."""

    archive: Future[Path]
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
        """Build the archive and the extensions that are out of date."""
        with build_cache.using_zig_caches(), ThreadPoolExecutor(2) as beside:
            if self.extensions:
                protocol_libraries.library_folder()  # Both jobs would otherwise fetch it.
                self.archive = beside.submit(zig_archive.build_archive)
                # Zig takes longest, so it gets priority. On Linux, this affects one thread.
                os.nice(10)
                self.link_inputs = beside.submit(zig_archive.build_libraries)
                translate(self.extensions)
            super().run()

    def build_extensions(self) -> None:
        """Compile the extensions with the compiler from `choose_compiler`, slowest first."""
        choose_compiler(self.compiler)
        self.extensions.sort(key=lambda each: Path(each.sources[0]).stat().st_size, reverse=True)
        super().build_extensions()

    def build_extension(self, extension: Extension) -> None:
        """Compile one extension, and print the duration unless it was up to date."""
        built = Path(self.get_ext_fullpath(extension.name))
        if extension.name == f"{PACKAGE}.{NATIVE_OWNER}":
            if not built.exists():
                self.compile_early(extension)
            link_archive(extension, self.archive.result(), self.link_inputs.result())
        draft_mark = zig_archive.OUT / f"{built.name}.draft"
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
            name = extension.name.rpartition(".")[2]
            print(f"  compiled {name} in {duration_s:.0f} s", file=sys.stderr, flush=True)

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


def link_archive(extension: Extension, archive: Path, libraries: list[str]) -> None:
    """Link the archive and its libraries into `extension`, and track them and the Zig sources."""
    path = str(archive.relative_to(ROOT))
    extension.extra_objects += [path, *libraries]
    extension.libraries.append("m")  # Brotli calls log2.
    extension.depends += [*extension.extra_objects, *_relative(zig_archive.zig_sources())]
    # After a change of the optimization mode, the archive can be older than the extension.
    choice = zig_archive.OUT / "linked_archive"
    _write_if_changed(choice, path.encode())
    extension.depends += _relative([choice])


def choose_compiler(compiler: Any) -> None:
    """Keep the system's C compiler, or switch to `zig cc` if there is none."""
    if _needs_zig_cc(compiler.compiler_so):
        use_zig_cc(compiler)


def use_zig_cc(compiler: object) -> None:
    """Configure a distutils compiler to use `zig cc`, targeting the baseline CPU."""
    command = [*zig_archive.zig_command(), "cc", "-target", zig_archive.zig_target()]
    # Debian's pyconfig.h includes a header in /usr/include, which `zig cc` does not search. Add
    # that directory last, so that Zig's own libc headers take precedence.
    beside = str(Path(sysconfig.get_path("include")).parent)
    flags = ["-fno-sanitize=undefined", "-fwrapv", "-DNDEBUG", "-fPIC", "-idirafter", beside]
    set_executables = compiler.set_executables  # type: ignore[attr-defined]
    set_executables(
        compiler=[*command, *flags],
        compiler_so=[*command, *flags],
        compiler_cxx=[*command, *flags],
        # By default, the first link would compile the sanitizer's runtime, which takes 30 s.
        linker_so=[*command, "-O2", "-fno-sanitize=undefined", "-shared"],
        linker_exe=command,
    )
    for variable, value in zig_archive.zig_environment().items():
        os.environ[variable] = value


def _extension(file: Path) -> Extension:
    return Extension(
        f"{PACKAGE}.{file.stem}",
        [str(file.relative_to(ROOT))],
        include_dirs=["zig/include"],
        extra_compile_args=list(COMPILE_FLAGS),
        extra_link_args=list(LINK_FLAGS),
        depends=_relative([*CORE.glob("*.pxd"), *zig_archive.INCLUDE.glob("*.h"), VERSION_SCRIPT]),
    )


def _needs_zig_cc(command: object) -> bool:
    if os.environ.get("NEUROCACHE_CC", "") == "zig":
        return True
    words = command.split() if isinstance(command, str) else list(command or [])  # type: ignore[call-overload]
    return not words or shutil.which(words[0]) is None


def _relative(files: Iterable[Path]) -> list[str]:
    return [str(file.relative_to(ROOT)) for file in sorted(files)]


def _write_if_changed(path: Path, content: bytes) -> None:
    """Write a file only if its content changes, because Cython and distutils compare timestamps."""
    if not path.exists() or path.read_bytes() != content:
        path.write_bytes(content)
