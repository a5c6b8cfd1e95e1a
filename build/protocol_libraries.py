"""Fetches and locates the TLS, HTTP/2, HTTP/3 and compression libraries that the engine links.

Debian 13's static libnghttp2, libngtcp2, libnghttp3, zlib, libbrotlienc and libzstd are unpacked
into build/out/libraries. libssl, libcrypto and libgnutls come from the host. apt runs with private
lists and a private cache, so it needs no root and installs nothing.

The Debian 13 packages are also used on Debian 12, whose libngtcp2 lets a client abort the server.
No version is pinned, so each fetch picks up security updates; `make clean` forces a fetch. Run as a
program, this fetches the libraries and prints their directory.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
OUT = ROOT / "build" / "out"
FOLDER = OUT / "libraries"

FOLDER_VARIABLE = "NEUROCACHE_LIBRARIES"
"""Names a directory with archives in lib/ and headers in include/, for hosts without apt."""

SUITE = "trixie"
PACKAGES = (
    *("libnghttp2-dev", "libngtcp2-dev", "libngtcp2-crypto-gnutls-dev", "libnghttp3-dev"),
    *("zlib1g-dev", "libbrotli-dev", "libzstd-dev"),
)
ARCHIVES = (
    *("libnghttp2.a", "libngtcp2_crypto_gnutls.a", "libngtcp2.a", "libnghttp3.a"),
    *("libz.a", "libbrotlienc.a", "libbrotlicommon.a", "libzstd.a"),
)
"""In link order: each library comes before those that it depends on."""
DESCRIPTIONS = ("zlib.pc", "libbrotlienc.pc", "libzstd.pc")
"""pkg-config files, which are kept in lib/pkgconfig. The SBOM reads the versions from them."""
SHARED = {
    "libssl.so.3": "libssl3",
    "libcrypto.so.3": "libssl3",
    "libgnutls.so.30": "libgnutls30",
}
"""Shared libraries and their Debian packages. Linking by file name needs no -dev package."""
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
MIRROR = "http://deb.debian.org/debian"
SAID_CHARACTERS_MAX = 2000


def library_folder() -> Path:
    """Return the directory with the libraries' lib/ and include/, fetching it if necessary.

    Raises:
        SystemExit: The libraries are unavailable. The message suggests a fix.
    """
    named = os.environ.get(FOLDER_VARIABLE)
    folder = Path(named) if named else FOLDER
    missing = [name for name in ARCHIVES if not (folder / "lib" / name).exists()]
    if named and missing:
        raise SystemExit(f"{FOLDER_VARIABLE}={named}: no lib/{missing[0]} there")
    if missing or not (named or (folder / "lib" / "pkgconfig").exists()):
        _fetch(folder)
    return folder


def link_inputs() -> list[str]:
    """Return the paths of the static and shared libraries to pass to the linker."""
    folder = library_folder() / "lib"
    archives = [folder / name for name in ARCHIVES]
    return [*map(str, archives), *map(_shared_library, SHARED)]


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
    if shutil.which("apt-get") is None or shutil.which("dpkg-deb") is None:
        raise SystemExit(
            "the libraries for HTTP/2 and HTTP/3 come from Debian's packages: no apt-get here\n"
            f"Put {', '.join(ARCHIVES)} into DIR/lib, their headers into DIR/include, and set "
            f"{FOLDER_VARIABLE}=DIR (libngtcp2 1.11 or later, built with GnuTLS)"
        )
    if not KEYRING.exists():
        raise SystemExit(f"{KEYRING} is missing\nRun `apt-get install debian-archive-keyring`")
    print("  fetching the libraries for HTTP/2 and HTTP/3", file=sys.stderr, flush=True)
    folder.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=folder.parent, prefix="libraries-") as scratch:
        work = Path(scratch)
        _download(work)
        for package in sorted(work.glob("*.deb")):
            _run("dpkg-deb", "-x", str(package), str(work / "root"))
        staging = work / "whole"
        (staging / "lib" / "pkgconfig").mkdir(parents=True)
        for name in ARCHIVES:
            (found,) = (work / "root").rglob(name)
            found.rename(staging / "lib" / name)
        for name in DESCRIPTIONS:
            (found,) = (work / "root").rglob(name)
            found.rename(staging / "lib" / "pkgconfig" / name)
        (work / "root" / "usr" / "include").rename(staging / "include")
        shutil.rmtree(folder, ignore_errors=True)
        staging.rename(folder)  # Atomic, even if two builds run concurrently.


def _download(work: Path) -> None:
    """Download the packages into `work`. apt verifies them against Debian's keys."""
    for place in ("lists/partial", "cache/archives/partial"):
        (work / place).mkdir(parents=True)
    mirror, security = _mirrors()
    sources = work / "sources.list"
    signed = f"deb [signed-by={KEYRING}]"
    sources.write_text(
        f"{signed} {mirror} {SUITE} main\n{signed} {security} {SUITE}-security main\n"
    )
    options = {
        "Dir::Etc::SourceList": sources,
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::Etc::Preferences": "/dev/null",
        "Dir::Etc::PreferencesParts": "/dev/null",
        "Dir::State::Lists": work / "lists",
        "Dir::State::status": "/dev/null",
        "Dir::Cache": work / "cache",
        "APT::Default-Release": "",
        "APT::Sandbox::User": "root",
        "Acquire::Languages": "none",
        "Acquire::Retries": 3,
        "Debug::NoLocking": 1,
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
    _run(*apt, "--error-on=any", "update", folder=work)
    _run(*apt, "download", *PACKAGES, folder=work)


def _mirrors() -> tuple[str, str]:
    """Return the Debian and security mirror URLs of this host's apt, or the official ones."""
    command = ["apt-get", "indextargets", "--format", "$(REPO_URI)"]
    listed = subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()
    used = [address.rstrip("/") for address in listed]
    mirror = next((address for address in used if address.endswith("/debian")), MIRROR)
    security = next(
        (address for address in used if address.endswith("/debian-security")), f"{MIRROR}-security"
    )
    return mirror, security


def _run(*command: str, folder: Path = ROOT) -> None:
    environment = os.environ | {"LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        said = (done.stderr or done.stdout).strip()[-SAID_CHARACTERS_MAX:]
        raise SystemExit(
            f"{said}\nfetching the libraries for HTTP/2 and HTTP/3 failed, see above\n"
            "See that `apt-get update` works here, or name a folder that holds them in "
            f"{FOLDER_VARIABLE}"
        )


if __name__ == "__main__":
    print(library_folder())
