"""Runs zig/build.zig with the pinned compiler and the sources from sources.py.

Zig's own cache is valid for only one checkout, so the engine and the libraries are also kept in
the build cache.

Usage: `python build/zig_build.py engine|libraries` builds these and prints their paths. Any other
arguments, such as `test` or `--help`, go to `zig build`, which installs into build/out.
"""

from __future__ import annotations

import functools
import importlib.metadata
import importlib.util
import os
import platform
import random
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import build_cache
import sources

ROOT = sources.ROOT
OUT = ROOT / "build" / "out"
ZIG = ROOT / "zig"

GLIBC_VERSION = "2.28"
"""The oldest glibc that the program runs on. torch's wheels need this one."""
OPTIMIZE_VARIABLE = "NEUROCACHE_ZIG_OPTIMIZE"
OPTIMIZE_DEFAULT = "safe"
"""Keeps bounds and overflow checks, so that a bad index aborts the process instead of leaking data.
"""
OPTIMIZE_MODES = ("safe", "fast", "debug")

_resolve_sources = functools.cache(sources.resolve_all)


def optimize_mode() -> str:
    """Return Zig's `-O` mode from the environment, or the default. Exit if it is unknown."""
    mode = os.environ.get(OPTIMIZE_VARIABLE, "") or OPTIMIZE_DEFAULT
    if mode not in OPTIMIZE_MODES:
        raise SystemExit(f"{OPTIMIZE_VARIABLE}={mode}: expected one of {', '.join(OPTIMIZE_MODES)}")
    return mode


def find_zig() -> Path:
    """Return the compiler in the pinned `ziglang` package. Exit if that is not installed."""
    spec = importlib.util.find_spec("ziglang")
    if spec is None or spec.origin is None:
        raise SystemExit("ziglang is not installed\nRun `make setup`")
    return Path(spec.origin).with_name("zig")


def zig_target() -> str:
    """Return the target triple. System libraries need the host's glibc and search paths."""
    if any(source.origin == "system" for source in _resolve_sources()):
        return "native"
    return f"{platform.machine()}-linux-gnu.{GLIBC_VERSION}"


def zig_environment() -> dict[str, str]:
    """Return the environment for Zig, with its caches in the build cache unless already set."""
    cache = build_cache.find_directory() / "zig"
    return {
        "ZIG_GLOBAL_CACHE_DIR": str(cache / "global"),
        "ZIG_LOCAL_CACHE_DIR": str(cache / "local"),
        # Zig compiles translate-c and the build runner on first use. Optimizing them takes minutes.
        "ZIG_DEBUG_CMD": "1",
    } | os.environ


def run(*arguments: str, prefix: Path = OUT) -> None:
    """Run `zig build`, and exit if it fails. `arguments` may select another target."""
    command = [str(find_zig()), "build", "--build-file", "zig/build.zig", "--prefix", str(prefix)]
    # build.zig lists directories, so its result is never cached. Zig would log each cache miss.
    command += ["--cache-poison", f"-Doptimize={optimize_mode()}"]
    if not any(argument.startswith("-Dtarget=") for argument in arguments):
        command.append(f"-Dtarget={zig_target()}")
    for source in _resolve_sources():
        name = source.pin.name
        command.append(f"-D{name}={source.directory}" if source.directory else f"-fsys={name}")
        if name == "boringssl" and source.origin == "pinned":
            command.append("-Dunity")  # Another revision may have other name conflicts.
    with build_cache.using_zig_caches():
        if status := subprocess.call([*command, *arguments], cwd=ROOT, env=zig_environment()):
            raise SystemExit(status)


def build_engine() -> Path:
    """Return the engine's object file, and compile it unless the build cache has it."""

    def compile_engine(prefix: Path) -> None:
        print("  compiling the engine, which takes 1 to 3 minutes", file=sys.stderr, flush=True)
        # The compiler numbers symbols in the order in which its threads finish, and `zig build`
        # cannot limit them. With one CPU, the result is reproducible.
        cpus = os.sched_getaffinity(0)
        os.sched_setaffinity(0, [random.choice(list(cpus))])
        try:
            run("engine", prefix=prefix)
        finally:
            os.sched_setaffinity(0, cpus)

    trees = [ZIG / "src", ZIG / "include"]
    entry = _build_cached(f"engine-{optimize_mode()}", trees, compile_engine)
    return entry / "lib" / "engine.o"


def build_libraries() -> list[str]:
    """Return the linker's arguments for the libraries, and compile them unless they are cached."""

    def compile_libraries(prefix: Path) -> None:
        print("  compiling the libraries, which takes 1 to 2 minutes", file=sys.stderr, flush=True)
        # With only one job per CPU, a long step can start last and leave the other CPUs idle.
        run("libraries", f"-j{3 * len(os.sched_getaffinity(0))}", prefix=prefix)

    entry = _build_cached("libraries", [], compile_libraries)
    # ngtcp2 must precede BoringSSL for a linker that reads each archive once.
    arguments = sorted(map(str, entry.glob("lib/*.a")), reverse=True)
    for source in _resolve_sources():
        if source.origin == "system":
            arguments += sources.run_pkg_config("--libs", source.pin)
    return arguments


def _build_cached(kind: str, trees: Sequence[Path], build: Callable[[Path], None]) -> Path:
    inputs = list(_list_inputs(trees))

    def fill(entry: Path) -> None:
        build(entry)
        if list(_list_inputs(trees)) != inputs:  # Other checkouts would get the wrong code.
            raise SystemExit("the sources changed during the build\nBuild again")

    return build_cache.get_entry(kind, inputs, fill)


def _list_inputs(trees: Sequence[Path]) -> Iterator[bytes]:
    yield f"{importlib.metadata.version('ziglang')} {platform.machine()} {zig_target()}".encode()
    yield from map(Path.read_bytes, (Path(__file__), ZIG / "build.zig", ZIG / "libraries.zig"))
    for source in _resolve_sources():
        pin = source.pin
        yield f"{source.origin} {source.version} {pin.sha256} {pin.subdirectory}".encode()
        yield from map(Path.read_bytes, pin.patches)
        if source.directory and source.origin != "pinned":
            trees = [*trees, source.directory]
    for tree in trees:
        yield from build_cache.read_tree(tree)


def describe_libraries() -> list[dict[str, Any]]:
    """Return the inventory of the third-party code in the engine and the launcher."""
    home = find_zig().parent
    libcxx = {
        "name": "libc++",
        "license": "Apache-2.0 WITH LLVM-exception",
        "notice": (home / "lib" / "libcxx" / "LICENSE.TXT").read_text(),
    }
    runtime = {
        "name": "zig",
        "version": importlib.metadata.version("ziglang"),
        "origin": "pinned",
        "url": "https://ziglang.org",
        "license": "MIT",
        "notice": (home / "LICENSE").read_text(),
        "components": [libcxx],
    }
    return [*(source.describe() for source in _resolve_sources()), runtime]


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["engine"]:
            print(build_engine())
        case ["libraries"]:
            print(*build_libraries())
        case other:
            run(*other)
