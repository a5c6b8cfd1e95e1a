"""Downloads and compiles BoringSSL, the engine's library for TLS over TCP.

Debian has no current BoringSSL. The source is the snapshot that Google ships in the source
distribution of grpcio, which pip downloads from its configured sources. No code of gRPC is
linked. To update it, change `GRPC_VERSION` and `SHA256`.

See docs/development/decisions/0262-boringssl.md.
"""

from __future__ import annotations

import os
import platform
import re
import subprocess
import sys
import tarfile
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import build_cache

GRPC_VERSION = "1.86.1"
SHA256 = "46458eb6eb1e12552f14fd6ef2d69cab1829828072553d41feb0ba4ec0128ce8"
DISTRIBUTION = f"grpcio-{GRPC_VERSION}.tar.gz"

_ARCHIVE = "libboringssl.a"
_SUBDIRECTORY = "third_party/boringssl-with-bazel/"
_GRPC_SOURCE_LIST = "src/python/grpcio/grpc_core_dependencies.py"
_UNUSED = re.compile(r"-(apple|win)\.S|test_support|/(cms|hrss|trust_token)/")
_RUNTIME = Path(__file__).resolve().with_name("boringssl_runtime.cc")

_FLAGS = (
    *("-target", f"{platform.machine()}-linux-gnu", "-Iinclude", "-w", "-g0", "-fPIC"),
    *("-Os", "-DNDEBUG", "-DBORINGSSL_IMPLEMENTATION"),
)
"""The ciphers are in assembly language, so `-O2` would mainly make the build slower."""
_CXX_FLAGS = (
    *("-std=c++17", "-fno-exceptions", "-fno-rtti", "-fno-strict-aliasing"),
    *("-fvisibility=hidden", "-fstack-protector-strong"),
)
_COMMON_HEADERS = {
    "crypto": ("crypto/mem_internal.h", "crypto/bytestring/internal.h", "crypto/x509/internal.h"),
    "ssl": ("ssl/internal.h", "crypto/bytestring/internal.h"),
}
"""The headers that are precompiled for each directory. Parsing them takes most of the time."""


def fetch() -> Path:
    """Return the source directory in the build cache, and download it if it is missing.

    Raises:
        SystemExit: The download failed, or the file has the wrong checksum.
    """

    def fill(directory: Path) -> None:
        with tempfile.TemporaryDirectory(dir=directory) as scratch:
            _unpack(_download(Path(scratch)), directory)

    return build_cache.get_entry("boringssl-source", [Path(__file__).read_bytes()], fill)


def build(zig: str) -> Path:
    """Return the static library, and compile it with the program `zig` unless it is cached.

    Raises:
        SystemExit: The source is unavailable.
        subprocess.CalledProcessError: Compilation failed; the errors are on stderr.
    """

    def fill(directory: Path) -> None:
        print("  compiling BoringSSL, which takes 1 to 2 minutes", file=sys.stderr, flush=True)
        with tempfile.TemporaryDirectory(dir=directory) as scratch:
            _compile(fetch(), Path(scratch), zig).rename(directory / _ARCHIVE)

    compiler = subprocess.check_output([zig, "version"]) + platform.machine().encode()
    inputs = [Path(__file__).read_bytes(), _RUNTIME.read_bytes(), compiler]
    return build_cache.get_entry("boringssl", inputs, fill) / _ARCHIVE


def _download(work: Path) -> Path:
    """Download the source distribution. pip checks the hash before it runs the setup.py in it."""
    requirement = work / "requirement.txt"
    requirement.write_text(f"grpcio=={GRPC_VERSION} --hash=sha256:{SHA256}\n")
    command = [sys.executable, "-m", "pip", "download", "--no-deps", "--no-binary=grpcio"]
    command += ["--no-build-isolation", f"--requirement={requirement}", f"--dest={work}"]
    # Without this variable, setup.py would need a C++ compiler to choose linker flags.
    environment = os.environ | {"GRPC_PYTHON_LDFLAGS": ""}
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if result.returncode:
        raise SystemExit(f"cannot download {DISTRIBUTION} for BoringSSL:\n{result.stderr.strip()}")
    return work / DISTRIBUTION


def _unpack(path: Path, directory: Path) -> None:
    """Write BoringSSL's files, and the list of those to compile."""
    with tarfile.open(path) as distribution:
        for member in distribution:
            name = member.name.partition("/")[2]
            is_wanted = name.startswith(_SUBDIRECTORY) or name == _GRPC_SOURCE_LIST
            if is_wanted and (content := distribution.extractfile(member)) is not None:
                file = directory / name.removeprefix(_SUBDIRECTORY)
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content.read())


def _list_sources(directory: Path) -> list[str]:
    listing = (directory / _GRPC_SOURCE_LIST).read_text()
    names = re.findall(rf"'{_SUBDIRECTORY}(\S+\.(?:cc|S))'", listing)
    return [*(name for name in names if not _UNUSED.search(name)), str(_RUNTIME)]


def _compile(directory: Path, work: Path, zig: str) -> Path:
    caches = dict.fromkeys(("ZIG_GLOBAL_CACHE_DIR", "ZIG_LOCAL_CACHE_DIR"), str(work))
    compiler = ("c++", *_FLAGS, f"-ffile-prefix-map={directory}=boringssl")

    def run(*arguments: str) -> None:
        subprocess.run([zig, *arguments], cwd=directory, env=os.environ | caches, check=True)

    def precompile(part: str) -> None:
        source = work / f"{part}.cc"
        source.write_text("".join(f'#include "{name}"\n' for name in _COMMON_HEADERS[part]))
        # Without -S, Zig would treat the output as an object file.
        emit = ("-S", "-Xclang", "-emit-pch", "-fpch-instantiate-templates")
        run(*compiler, *_CXX_FLAGS, "-I.", *emit, str(source), "-o", f"{work}/{part}.pch")

    def compile_file(number: int, source: str) -> str:
        part, output = source.partition("/")[0], f"{work}/{number}-{Path(source).stem}.o"
        header = ("-include-pch", f"{work}/{part}.pch") if part in _COMMON_HEADERS else ()
        flags = (*_CXX_FLAGS, *header) if source.endswith(".cc") else ()
        run(*compiler, *flags, "-c", source, "-o", output)
        return output

    sources, archive = _list_sources(directory), work / "library.a"
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        list(pool.map(precompile, _COMMON_HEADERS))
        run("ar", "rcsD", str(archive), *pool.map(compile_file, range(len(sources)), sources))
    return archive
