"""Compiles zig/ into the static archive that one Cython extension links, and runs the Zig tests.

It does not use `zig build`, whose first run spends minutes compiling a build runner. `build-obj`
and `ar` produce reproducible output without one.

Usage: `python build/zig_archive.py archive|test|race|bench|fuzzer|format-check|abi-check`.
"""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import importlib.util
import os
import platform
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import protocol_libraries

ROOT = Path(__file__).resolve().parent.parent
OUT = ROOT / "build" / "out"
INCLUDE = ROOT / "zig" / "include"
SOURCES = ROOT / "zig" / "src"
TESTS = ROOT / "zig" / "test"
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
    return sorted([*SOURCES.rglob("*.zig"), *INCLUDE.glob("*.h")])


def archive_path(mode: str) -> Path:
    """Return the path of the archive for an optimization mode."""
    return OUT / "native" / mode / ARCHIVE_NAME


def build_archive(mode: str | None = None) -> Path:
    """Compile the archive unless sources, flags and compiler are unchanged, and return its path.

    Raises:
        subprocess.CalledProcessError: Compilation failed; the errors are on stderr.
    """
    mode = mode or optimize_mode()
    archive = archive_path(mode)
    archive.parent.mkdir(parents=True, exist_ok=True)
    with archive.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # A concurrent build waits here, then finds it up to date.
        _compile_if_outdated(archive, mode)
    return archive


def _compile_if_outdated(archive: Path, mode: str) -> None:
    stamp = archive.with_suffix(".stamp")
    state = _inputs_digest(mode)
    if archive.exists() and stamp.exists() and stamp.read_text() == state:
        return
    stamp.unlink(missing_ok=True)
    print("  compiling the engine, which takes 1 to 3 minutes", file=sys.stderr, flush=True)
    object_file = archive.with_name("neurocache_native.o")
    run_zig(
        "build-obj",
        *OBJECT_FLAGS,
        *(DEBUG_FLAGS if mode == "debug" else ()),
        *("-O", mode),
        *("-target", zig_target()),
        f"-femit-bin={object_file.relative_to(ROOT)}",
        "zig/src/root.zig",
    )
    archive.unlink(missing_ok=True)
    run_zig("ar", "rcsD", str(archive.relative_to(ROOT)), str(object_file.relative_to(ROOT)))
    stamp.write_text(state)


def run_zig(*arguments: str) -> None:
    """Run Zig in the repository root, with its caches under build/out.

    Raises:
        subprocess.CalledProcessError: Zig exited with an error.
    """
    subprocess.run([*zig_command(), *arguments], cwd=ROOT, env=zig_environment(), check=True)


def run_tests(*, race: bool = False, names: Sequence[str] = ()) -> None:
    """Run the tests in zig/src and zig/test/*_test.zig, or with `race`, zig/test/*_race.zig.

    Race tests run under ThreadSanitizer. The files in zig/test are compiled as one program unless
    `names` selects some, and import zig/src/root.zig as the module `neurocache`. Tests in zig/src
    are found through the imports of root.zig.

    Raises:
        subprocess.CalledProcessError: A test failed.
        SystemExit: The combined test program omits a test file.
    """
    mode = "safe" if race else optimize_mode()
    flags = ["-O", mode, "-lc", *(DEBUG_FLAGS if mode == "debug" else ["-mcpu=baseline"])]
    if race:
        flags.append("-fsanitize-thread")
    library = str((SOURCES / "root.zig").relative_to(ROOT))
    programs = {library: (library,)} if not race and (not names or "root" in names) else {}
    for file in _test_files("race" if race else "test", names):
        path = str(file.relative_to(ROOT))
        programs[path] = (
            "--dep",
            "neurocache",
            f"-Mroot={path}",
            *flags,
            f"-Mneurocache={library}",
        )
    link_inputs = protocol_libraries.link_inputs()

    def run_program(path: str) -> None:
        command = [*zig_command(), "test", *flags, *programs[path], *link_inputs]
        done = subprocess.run(
            command, cwd=ROOT, env=zig_environment(), stderr=subprocess.PIPE, text=True, check=False
        )
        report = done.stderr if done.returncode else done.stderr.splitlines()[-1]
        # One write, so that outputs do not interleave.
        print(f"zig test {path} ({mode}): {report}\n", end="", flush=True)
        done.check_returncode()

    # Each compilation uses one core. All programs run to completion, even if one fails.
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(run_program, path) for path in programs]
    for run in runs:
        run.result()


def _test_files(kind: str, names: Sequence[str]) -> list[Path]:
    """Return the named test files, or else the program that includes all tests of this kind."""
    files = sorted(TESTS.glob(f"*_{kind}.zig"))
    program = TESTS / f"{kind}s.zig"
    missing = [file.name for file in files if f'"{file.name}"' not in program.read_text()]
    if missing:
        raise SystemExit(f"{program.relative_to(ROOT)} does not import {', '.join(missing)}")
    return [file for file in files if file.stem in names] if names else [program]


def build_bench() -> Path:
    """Compile zig/bench/slab_bench.zig in the archive's optimization mode, and return its path.

    Raises:
        subprocess.CalledProcessError: Compilation failed; the errors are on stderr.
    """
    mode = optimize_mode()
    program = archive_path(mode).with_name("slab_bench")
    program.parent.mkdir(parents=True, exist_ok=True)
    flags = ("-O", mode, "-lc", "-mcpu=baseline")
    run_zig(
        *("build-exe", f"-femit-bin={program.relative_to(ROOT)}", *flags),
        *("--dep", "neurocache", "-Mroot=zig/bench/slab_bench.zig", *flags),
        "-Mneurocache=zig/src/root.zig",
        *protocol_libraries.link_inputs(),
    )
    return program


def build_fuzzer() -> Path:
    """Compile zig/fuzz.zig with coverage instrumentation, and return the program's path.

    Raises:
        subprocess.CalledProcessError: Compilation failed; the errors are on stderr.
    """
    program = OUT / "fuzz" / "fuzz"
    program.parent.mkdir(parents=True, exist_ok=True)
    name = program.relative_to(ROOT)
    flags = ("-O", "safe", "-lc", "-mcpu=baseline", "-fstrip", "-target", zig_target())
    # Linking separately leaves out Zig's own fuzzer, which only `zig build` can drive.
    run_zig("build-obj", "-ffuzz", *flags, f"-femit-bin={name}.o", "zig/fuzz.zig")
    run_zig("build-exe", *flags, f"-femit-bin={name}", f"{name}.o", "zig/test/coverage_hooks.c")
    return program


def check_abi() -> None:
    """Compile zig/test/*.c, whose static assertions check the struct layouts of the C ABI."""
    objects = OUT / "abi"
    objects.mkdir(parents=True, exist_ok=True)
    for file in sorted(TESTS.glob("*.c")):
        # Compile fully, because with -fsyntax-only `zig cc` rejects one of its own arguments.
        run_zig(
            *("cc", "-std=c11", "-Wall", "-Wextra", "-Werror", "-Izig/include", "-c"),
            f"-I{protocol_libraries.library_folder() / 'include'}",
            str(file.relative_to(ROOT)),
            *("-o", str((objects / file.name).with_suffix(".o").relative_to(ROOT))),
        )


def check_format() -> None:
    """Fail if any Zig file is not formatted with `zig fmt`."""
    run_zig("fmt", "--check", "zig")


def zig_environment() -> dict[str, str]:
    """Return the environment for Zig, with its caches under build/out unless already set."""
    cache = OUT / "zig-cache"
    return {
        "ZIG_GLOBAL_CACHE_DIR": str(cache / "global"),
        "ZIG_LOCAL_CACHE_DIR": str(cache / "local"),
    } | os.environ


def _inputs_digest(mode: str) -> str:
    digest = hashlib.sha256()
    for part in _inputs(mode):
        digest.update(len(part).to_bytes(8, "big"))
        digest.update(part)
    return digest.hexdigest()


def _inputs(mode: str) -> Iterator[bytes]:
    version = subprocess.run(
        [*zig_command(), "version"], check=True, capture_output=True, env=zig_environment()
    )
    yield version.stdout
    yield " ".join([mode, zig_target(), *OBJECT_FLAGS]).encode()
    for source in zig_sources():
        yield str(source.relative_to(ROOT)).encode()
        yield source.read_bytes()


def main(arguments: Sequence[str]) -> None:
    """Run the subcommand in `arguments`, as called by the Makefile."""
    parser = argparse.ArgumentParser(prog="zig_archive.py", description="Build and check zig/")
    parser.add_argument(
        "verb", choices=["archive", "test", "race", "bench", "fuzzer", "format-check", "abi-check"]
    )
    parser.add_argument("names", nargs="*", help="test files by stem; none: all")
    options = parser.parse_args(arguments)
    try:
        match options.verb:
            case "archive":
                print(build_archive().relative_to(ROOT))
            case "bench":
                print(build_bench().relative_to(ROOT))
            case "fuzzer":
                print(build_fuzzer().relative_to(ROOT))
            case "test":
                run_tests(names=options.names)
            case "race":
                run_tests(race=True, names=options.names)
            case "format-check":
                check_format()
            case "abi-check":
                check_abi()
    except subprocess.CalledProcessError as error:
        raise SystemExit(error.returncode) from None


if __name__ == "__main__":
    main(sys.argv[1:])
