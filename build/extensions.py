"""The Cython extensions: sources, compiler flags, and which one links the Zig archive.

Owns: the list of extensions, the staging of .pxd and .pyi files, the choice of a C compiler.
Never: Zig command lines, those are in zig_archive.py.

Cython resolves `cimport neuro._core.slab` through package directories, but the sources lie in
`_core/` (setuptools maps the name with package_dir, Cython does not know that). So the .pxd and
.pyi files are staged as a package tree below build/out/stage: Cython's include path and mypy's
`mypy_path`.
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

import protocol_libraries
import zig_archive

if TYPE_CHECKING:
    from collections.abc import Iterable

ROOT = zig_archive.ROOT
CORE = ROOT / "_core"
BUILD_BASE = "build/out/setuptools"
TOLD_S = 1.0
"""What took less was up to date, or is not worth a line."""
STAGE = zig_archive.OUT / "stage"
PACKAGE = "neuro._core"

NATIVE_OWNER = "slab"
"""The one extension that links the archive: two would hold two copies of its state."""

COMPILE_FLAGS = ("-std=c11", "-O2", "-g0", "-fvisibility=hidden", "-ffile-prefix-map=.=neurocache")
IS_DRAFT = os.environ.get("NEUROCACHE_DRAFT") == "1"
"""Set by `make serve`: what is not built yet is compiled without optimising, in a third of the
time. Hits do not notice, they are Zig's alone. Any other build replaces what was made so."""
NOT_IN_DRAFTS = ("load",)
"""`neurocache test` loads it, no node does."""
VERSION_SCRIPT = ROOT / "build" / "exports.map"
"""Leaves PyInit_* as the only dynamic symbols; gcc's linker and Zig's both obey it."""
LINK_FLAGS = ("-Wl,--as-needed", f"-Wl,--version-script={VERSION_SCRIPT.relative_to(ROOT)}")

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
    """Copies .pxd and .pyi files into a tree with the package's real name; gives its root."""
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
    """Every _core/*.pyx as `neuro._core.<stem>`, not yet translated to C."""
    files = sorted(CORE.glob("*.pyx"))
    return [_extension(file) for file in files if not (IS_DRAFT and file.stem in NOT_IN_DRAFTS)]


class BuildExtensions(build_ext):
    """Translates what changed and builds with any C compiler, beside it the Zig archive."""

    archive: Future[Path]

    def finalize_options(self) -> None:
        """Compiles as many extensions at a time as there are processors, unless told otherwise."""
        super().finalize_options()
        self.parallel: bool | int | None
        if self.parallel is None:
            self.parallel = True
        if self.editable_mode:
            # Else `pip install --editable` compiles into a directory that it then removes.
            place = f"{sysconfig.get_platform()}-{sys.implementation.cache_tag}"
            self.build_lib = f"{BUILD_BASE}/lib.{place}"
            self.build_temp = f"{BUILD_BASE}/temp.{place}"

    def run(self) -> None:
        """Builds the archive and the extensions that are older than their sources."""
        with ThreadPoolExecutor(1) as beside:
            if self.extensions:
                self.archive = beside.submit(build_native)
                translate(self.extensions)
            super().run()

    def build_extensions(self) -> None:
        """Compiles with what `choose_compiler` chose, what takes longest first."""
        choose_compiler(self.compiler)
        self.extensions.sort(key=lambda each: Path(each.sources[0]).stat().st_size, reverse=True)
        super().build_extensions()

    def build_extension(self, extension: Extension) -> None:
        """Says how long each took that was compiled."""
        if extension.name == f"{PACKAGE}.{NATIVE_OWNER}":
            link_archive(extension, self.archive.result())
        built = Path(self.get_ext_fullpath(extension.name))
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


def build_native() -> Path:
    """The Zig archive, and what a linker wants beside it; gives the archive's path."""
    protocol_libraries.library_folder()
    return zig_archive.build_archive()


def translate(modules: list[Extension]) -> None:
    """Replaces the .pyx sources of the extensions by C files below build/out/cython."""
    from Cython.Build import cythonize  # noqa: PLC0415  (metadata commands need no Cython)

    gc.disable()  # The collector would take a third of the time, and find nothing.
    translated = cythonize(
        modules,
        build_dir="build/out/cython",
        include_path=[str(stage_declarations().relative_to(ROOT))],
        compiler_directives=CYTHON_DIRECTIVES,
        quiet=True,
    )
    for module, result in zip(modules, translated, strict=True):
        module.sources = result.sources


def link_archive(extension: Extension, archive: Path) -> None:
    """Links the archive and what it calls, and relinks when one of them or a Zig source changes."""
    path = str(archive.relative_to(ROOT))
    extension.extra_objects += [path, *protocol_libraries.link_inputs()]
    extension.depends += [*extension.extra_objects, *_relative(zig_archive.zig_sources())]


def choose_compiler(compiler: Any) -> None:
    """The system's C compiler, or `zig cc` where there is none."""
    if _needs_zig_cc(compiler.compiler_so):
        use_zig_cc(compiler)


def use_zig_cc(compiler: object) -> None:
    """Makes a distutils compiler call `zig cc`, with the baseline CPU as target."""
    command = [*zig_archive.zig_command(), "cc", "-target", zig_archive.zig_target()]
    # Debian's pyconfig.h includes another one below /usr/include, where `zig cc` does not look.
    # Last, so that no header of Zig's own C library comes from there.
    beside = str(Path(sysconfig.get_path("include")).parent)
    flags = ["-fno-sanitize=undefined", "-fwrapv", "-DNDEBUG", "-fPIC", "-idirafter", beside]
    set_executables = compiler.set_executables  # type: ignore[attr-defined]
    set_executables(
        compiler=[*command, *flags],
        compiler_so=[*command, *flags],
        compiler_cxx=[*command, *flags],
        linker_so=[*command, "-shared"],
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
    """Keeps the time stamp of an equal file: Cython and distutils compare times."""
    if not path.exists() or path.read_bytes() != content:
        path.write_bytes(content)


if __name__ == "__main__":
    translate(extension_modules())
