"""Fetches and locates the TLS, HTTP/2, HTTP/3 and compression libraries that the engine links.

Debian 13's static libnghttp2, libngtcp2, libnghttp3, zlib, libbrotli and libzstd are unpacked
into build/out/libraries, and boringssl.py compiles BoringSSL. libgnutls comes from the host;
only its headers are unpacked. The engine may call only what GnuTLS 3.7 (Debian 12) provides.

The same packages are used on Debian 12. libngtcp2 and libnghttp3 come from Debian 13's backports,
because the releases in both distributions let a client abort the server. No version is pinned, so
each fetch picks up updates; `make clean` forces a fetch, and so does raising `VERSIONS_MIN`.

Usage: `python build/protocol_libraries.py [ZIG]` fetches the libraries and prints the include
directories, one per line. With the path of the Zig compiler, as from zig/build.zig, it also prints
an empty line and the linker's inputs.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import sysconfig
import tempfile
from pathlib import Path

import boringssl
import build_cache
import debian_packages

ROOT = Path(__file__).resolve().parent.parent
OUT = ROOT / "build" / "out"
FOLDER = OUT / "libraries"

FOLDER_VARIABLE = "NEUROCACHE_LIBRARIES"
"""Names a directory with archives in lib/ and headers in include/, for hosts without apt."""

PACKAGES = (
    *("libnghttp2-dev", "libngtcp2-dev", "libngtcp2-crypto-gnutls-dev", "libnghttp3-dev"),
    *("zlib1g-dev", "libbrotli-dev", "libzstd-dev"),
)
HEADERS = {"gnutls/gnutls.h": "libgnutls28-dev"}
"""A header of each shared library, and its Debian package."""
VERSIONS_MIN = {"nghttp2": "1.64.0", "nghttp3": "1.15.0", "ngtcp2": "1.22.1"}
"""The oldest releases that the engine is tested with. Raise them when a fault becomes known."""
PACKAGE_VERSIONS = "packages.json"
"""The versions of the fetched packages. They identify Debian's patches, which headers do not."""
ARCHIVES = (
    *("libnghttp2.a", "libngtcp2_crypto_gnutls.a", "libngtcp2.a", "libnghttp3.a"),
    *("libz.a", "libbrotlienc.a", "libbrotlidec.a", "libbrotlicommon.a", "libzstd.a"),
)
"""In link order: each library comes before those that it depends on."""
DESCRIPTIONS = ("zlib.pc", "libbrotlienc.pc", "libzstd.pc")
"""pkg-config files, which are kept in lib/pkgconfig. The SBOM reads the versions from them."""
SHARED = {"libgnutls.so.30": "libgnutls30"}
"""Shared libraries and their Debian packages. Linking by file name needs no -dev package."""


def library_folder() -> Path:
    """Return the directory with the libraries' lib/ and include/, fetching it if necessary.

    Raises:
        SystemExit: The libraries are unavailable or too old. The message suggests a fix.
    """
    named = os.environ.get(FOLDER_VARIABLE)
    folder = Path(named) if named else FOLDER
    if not named and (_find_problem(folder) or not read_package_versions(folder)):
        _fetch(folder)
    if problem := _find_problem(folder):
        source = f"{FOLDER_VARIABLE}={named}" if named else "the packages of the Debian mirror"
        raise SystemExit(f"cannot use {source}: {problem}\n{_describe_own_folder()}")
    return folder


def read_version(folder: Path, library: str) -> str | None:
    """Return the version that the headers of a library in `VERSIONS_MIN` declare, if any."""
    for header in (folder / "include" / library).glob("*ver*.h"):
        if found := re.search(rf'{library.upper()}_VERSION "(\d+\.\d+\.\d+)', header.read_text()):
            return found[1]
    return None


def read_package_versions(folder: Path) -> dict[str, str]:
    """Return the version of each Debian package in `folder`, or nothing if it was not fetched."""
    file = folder / PACKAGE_VERSIONS
    return dict(json.loads(file.read_text())) if file.exists() else {}


def _find_problem(folder: Path) -> str | None:
    for name in ARCHIVES:
        if not (folder / "lib" / name).exists():
            return f"lib/{name} is missing"
    for name in HEADERS:
        if not (folder / "include" / name).exists():
            return f"include/{name} is missing"
    for library, minimum in VERSIONS_MIN.items():
        version = read_version(folder, library)
        if version is None:
            return f"include/{library} has no version header"
        if [*map(int, version.split("."))] < [*map(int, minimum.split("."))]:
            return f"{library} is {version}, expected {minimum} or later"
    return None


def _describe_own_folder() -> str:
    versions = ", ".join(f"{library} {minimum}" for library, minimum in VERSIONS_MIN.items())
    return (
        f"Put {', '.join(ARCHIVES)} into DIR/lib, their headers and those of GnuTLS "
        f"into DIR/include, and set {FOLDER_VARIABLE}=DIR (at least {versions})"
    )


def include_directories(folder: Path | None = None) -> list[Path]:
    """Return the directories with the libraries' headers, in search order."""
    return [boringssl.fetch() / "include", (folder or library_folder()).resolve() / "include"]


def link_inputs(zig: str, *, folder: Path | None = None) -> list[str]:
    """Return the paths of the libraries to link. The program `zig` compiles BoringSSL if needed."""
    folder = folder or library_folder()
    archives = [*(folder / "lib" / name for name in ARCHIVES), boringssl.build(zig)]
    return [*map(str, archives), *map(_shared_library, SHARED)]


def _copy_to_build_cache(folder: Path) -> Path:
    """Return a copy of the libraries that outlives this checkout.

    Zig compiles a program again if the path or the modification time of a library differs.
    """
    names = [Path("lib", name) for name in ARCHIVES]
    names += sorted(file.relative_to(folder) for file in folder.glob("include/**/*.h"))

    def fill(entry: Path) -> None:
        for name in names:
            (entry / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(folder / name, entry / name)

    inputs = (part for name in names for part in (bytes(name), (folder / name).read_bytes()))
    return build_cache.get_entry("libraries", inputs, fill)


def _shared_library(name: str) -> str:
    directories = [
        Path("/usr/lib") / (sysconfig.get_config_var("MULTIARCH") or ""),
        Path("/usr/lib64"),
    ]
    for place in [*directories, Path("/usr/lib"), Path("/usr/local/lib")]:
        if (place / name).exists():
            return str(place / name)
    raise SystemExit(f"{name} is not on this machine\nRun `apt-get install {SHARED[name]}`")


def _fetch(folder: Path) -> None:
    print("  fetching the libraries for HTTP/2 and HTTP/3", file=sys.stderr, flush=True)
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent, prefix="libraries-") as scratch:
        work = Path(scratch)
        try:
            versions = debian_packages.unpack([*PACKAGES, *HEADERS.values()], work / "root")
        except debian_packages.PackagesUnavailable as error:
            raise SystemExit(
                f"cannot fetch the libraries for HTTP/2 and HTTP/3: {error}\n"
                + _describe_own_folder()
            ) from None
        staging = work / "whole"
        (staging / "lib" / "pkgconfig").mkdir(parents=True)
        for name in ARCHIVES:
            (found,) = (work / "root").rglob(name)
            # With the package's date, an archive would not cause the engine to be linked again.
            found.rename(staging / "lib" / name).touch()
        for name in DESCRIPTIONS:
            (found,) = (work / "root").rglob(name)
            found.rename(staging / "lib" / "pkgconfig" / name)
        (work / "root" / "usr" / "include").rename(staging / "include")
        linked = {name: versions[name] for name in PACKAGES}
        (staging / PACKAGE_VERSIONS).write_text(json.dumps(linked))
        shutil.rmtree(folder, ignore_errors=True)
        staging.rename(folder)  # Atomic, even if two builds run concurrently.


if __name__ == "__main__":
    shared = _copy_to_build_cache(library_folder())
    print(*include_directories(shared), sep="\n")
    if sys.argv[1:]:
        print("", *link_inputs(sys.argv[1], folder=shared), sep="\n")
