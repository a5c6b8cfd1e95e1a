"""Compiles zig/ into the static archive that one Cython extension links.

The archive is compiled without `zig build`, whose build runner would delay the first `make serve`.
Tests, checks and tools are steps of zig/build.zig.

Usage: `python build/zig_archive.py archive|bindings`. Any other arguments, such as `test`, run
`zig build` with the pinned compiler and with its output in build/out.
"""

from __future__ import annotations

import fcntl
import importlib.util
import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

import build_cache
import protocol_libraries

ROOT = Path(__file__).resolve().parent.parent
OUT = ROOT / "build" / "out"
INCLUDE = ROOT / "zig" / "include"
SOURCES = ROOT / "zig" / "src"
ARCHIVE_NAME = "libneurocache_native.a"

OPTIMIZE_VARIABLE = "NEUROCACHE_ZIG_OPTIMIZE"
OPTIMIZE_DEFAULT = "safe"
"""Keeps bounds and overflow checks, so that a bad index aborts the process instead of leaking data.
"""
OPTIMIZE_MODES = ("safe", "fast", "debug")

OBJECT_FLAGS = ("-fPIC", "-fstrip", "-fno-stack-check", "-mcpu=baseline", "-lc", "-j1")
"""Flags for reproducible output: no paths, no host CPU features, and a single job, because the
compiler numbers symbols in the order in which its threads finish.
"""
DEBUG_FLAGS = ("-mcpu=native",)
"""Zig's debug backend cannot encode the `crc32` instruction for the baseline CPU."""
BINDINGS_FLAGS = ("-fno-strip",)
"""Zig keeps the function names that backtraces need unless every module is stripped. The C bindings
have almost no code, so this avoids the time that debug information for the engine would take.
"""
STRIP_SCRIPT = "SECTIONS { /DISCARD/ : { *(.debug_*) } }"
"""Linker script that removes the remaining debug information, which contains paths."""


def optimize_mode() -> str:
    """Return Zig's `-O` mode from the environment, or the default.

    Raises:
        SystemExit: The environment variable does not name a known mode.
    """
    mode = os.environ.get(OPTIMIZE_VARIABLE, "") or OPTIMIZE_DEFAULT
    if mode not in OPTIMIZE_MODES:
        raise SystemExit(f"{OPTIMIZE_VARIABLE}={mode}: expected one of {', '.join(OPTIMIZE_MODES)}")
    return mode


def zig_command() -> list[str]:
    """Return the command for the compiler in the pinned `ziglang` package, bypassing its wrapper.

    Raises:
        SystemExit: The package is not installed.
    """
    spec = importlib.util.find_spec("ziglang")
    if spec is None or spec.origin is None:
        raise SystemExit(
            "ziglang is not installed\nRun `make setup`, or `pip install ziglang==0.17.1`"
        )
    return [str(Path(spec.origin).parent / "zig")]


def zig_target() -> str:
    """Return the target triple for this host's wheels. Zig chooses the minimum glibc version."""
    return f"{platform.machine()}-linux-gnu"


def zig_sources() -> list[Path]:
    """Return all source files that the archive depends on, in a stable order."""
    return sorted(
        [*SOURCES.rglob("*.zig"), *SOURCES.rglob("*.f32"), SOURCES / "c.h", *INCLUDE.glob("*.h")]
    )


def archive_path(mode: str) -> Path:
    """Return the path of the archive for an optimization mode."""
    return OUT / "native" / mode / ARCHIVE_NAME


def build_archive(mode: str | None = None) -> Path:
    """Return the path of the archive, and compile it unless the build cache has it.

    The file's modification time changes only with its content.

    Raises:
        subprocess.CalledProcessError: Compilation failed; the errors are on stderr.
        SystemExit: A source file changed during the compilation.
    """
    mode = mode or optimize_mode()
    archive = archive_path(mode)
    archive.parent.mkdir(parents=True, exist_ok=True)
    with archive.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # A concurrent build waits here, then finds it up to date.
        inputs = list(_list_inputs())

        def fill(entry: Path) -> None:
            _compile(mode, entry)
            if list(_list_inputs()) != inputs:  # Other checkouts would get the wrong engine.
                raise SystemExit("the engine's sources changed during the build\nBuild again")

        cached = build_cache.get_entry(f"engine-{mode}", inputs, fill) / ARCHIVE_NAME
        if not (archive.exists() and archive.read_bytes() == cached.read_bytes()):
            shutil.copyfile(cached, archive)
    return archive


def _compile(mode: str, output: Path) -> None:
    print("  compiling the engine, which takes 1 to 3 minutes", file=sys.stderr, flush=True)
    work = archive_path(mode).parent
    object_file, unstripped = work / "neurocache_native.o", work.relative_to(ROOT) / "unstripped.o"
    *engine, bindings = translate_modules(SOURCES / "root.zig", work)
    run_zig(
        "build-obj",
        *OBJECT_FLAGS,
        *(DEBUG_FLAGS if mode == "debug" else ()),
        *("-O", mode),
        *("-target", zig_target()),
        f"-femit-bin={unstripped}",
        *(*engine, *BINDINGS_FLAGS, bindings),
    )
    (script := work / "strip.ld").write_text(STRIP_SCRIPT)
    run_zig("ld.lld", "--relocatable", f"--script={script}", str(unstripped), f"-o{object_file}")
    run_zig("ar", "rcsD", str(output / ARCHIVE_NAME), str(object_file.relative_to(ROOT)))


def build_libraries() -> list[str]:
    """Return the libraries to link with the archive, and compile any that are missing."""
    return protocol_libraries.link_inputs(*zig_command())


def run_zig(*arguments: str, output: BinaryIO | None = None) -> None:
    """Run Zig in the repository root, with its caches in the build cache.

    Raises:
        subprocess.CalledProcessError: Zig exited with an error.
    """
    command = [*zig_command(), *arguments]
    with build_cache.using_zig_caches():
        subprocess.run(command, cwd=ROOT, env=zig_environment(), stdout=output, check=True)


def translate_modules(root: Path, directory: Path) -> list[str]:
    """Translate the c.h next to `root` into `directory`, and return the flags for both modules.

    Raises:
        subprocess.CalledProcessError: Translation failed; the errors are on stderr.
    """
    directory.mkdir(parents=True, exist_ok=True)
    bindings = directory / "c.zig"
    includes = [f"-I{each}" for each in protocol_libraries.include_directories()]
    with bindings.open("wb") as output:
        flags = ("-lc", "-target", zig_target(), *includes)
        run_zig("translate-c", *flags, str(root.with_name("c.h")), output=output)
    return ["--dep", "c", f"-Mroot={root.relative_to(ROOT)}", f"-Mc={bindings.relative_to(ROOT)}"]


def zig_environment() -> dict[str, str]:
    """Return the environment for Zig, with its caches in the build cache unless already set."""
    cache = build_cache.find_directory() / "zig"
    return {
        "ZIG_GLOBAL_CACHE_DIR": str(cache / "global"),
        "ZIG_LOCAL_CACHE_DIR": str(cache / "local"),
        # Zig compiles translate-c and the build runner on first use. Optimizing them takes minutes.
        "ZIG_DEBUG_CMD": "1",
    } | os.environ


def _list_inputs() -> Iterator[bytes]:
    version = subprocess.run(
        [*zig_command(), "version"], check=True, capture_output=True, env=zig_environment()
    )
    yield version.stdout
    yield Path(__file__).read_bytes()  # The flags.
    yield zig_target().encode()
    for source in zig_sources():
        yield str(source.relative_to(ROOT)).encode()
        yield source.read_bytes()
    for include in protocol_libraries.include_directories():
        yield from map(Path.read_bytes, sorted(include.rglob("*.h")))


def main(arguments: Sequence[str]) -> None:
    """Run the subcommand in `arguments`, as called by the Makefile."""
    try:
        if list(arguments) == ["archive"]:
            print(build_archive().relative_to(ROOT))
        elif list(arguments) == ["bindings"]:
            # Fills Zig's cache, from which the archive then takes the translation.
            translate_modules(SOURCES / "root.zig", OUT / "native")
        else:
            run_zig(
                *("build", "--build-file", "zig/build.zig", "--prefix", str(OUT)),
                *(f"-Dpython={sys.executable}", f"-Doptimize={optimize_mode()}", *arguments),
            )
    except subprocess.CalledProcessError as error:
        raise SystemExit(error.returncode) from None


if __name__ == "__main__":
    main(sys.argv[1:])
