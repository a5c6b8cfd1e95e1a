"""Downloads binary and source packages of Debian 13 and unpacks them into a directory.

apt runs with private lists and a private cache, so it needs no root and installs nothing.

Usage: `python build/debian_packages.py DIRECTORY PACKAGE...`.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import source_archive

SUITE = "trixie"
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
MIRROR = "http://deb.debian.org/debian"
ERROR_CHARACTERS_MAX = 2000


class PackagesUnavailable(Exception):
    """The packages cannot be downloaded or unpacked on this host."""


def unpack(packages: Sequence[str], directory: Path) -> None:
    """Unpack binary packages, without their dependencies.

    `directory` must not exist. It appears only when it is complete.

    Raises:
        PackagesUnavailable: The host lacks apt or Debian's keys, or the download failed.
    """
    with _staging(directory) as work:
        _run(*_prepare_apt("deb", work), "download", *packages, folder=work)
        for package in sorted(work.glob("*.deb")):
            _run("dpkg-deb", "-x", str(package), "root", folder=work)


def unpack_source(package: str, directory: Path) -> None:
    """Unpack a source package with its patches applied.

    apt takes the latest version in the suite, its security updates and its backports.
    `directory` appears only when it is complete. This does not need dpkg-dev.

    Raises:
        PackagesUnavailable: The host lacks apt or Debian's keys, or the download failed.
    """
    with _staging(directory) as work:
        apt, root = _prepare_apt("deb-src", work), work / "root"
        _run(*apt, "source", "--download-only", "--only-source", package, folder=work)
        for part, target in (("orig", root), ("debian", root / "debian")):
            with min(work.glob(f"*.{part}.tar.*")).open("rb") as archive:  # Not the signature.
                source_archive.unpack(archive, target)
        _apply_patches(root)
        _write_version_headers(root)


def read_source_version(directory: Path) -> str:
    """Return the version of an unpacked source package, such as `1.64.0-1.1+deb13u2`."""
    return (directory / "debian" / "changelog").read_bytes().split()[1].strip(b"()").decode()


def _apply_patches(root: Path) -> None:
    series = root / "debian" / "patches" / "series"
    if series.exists():
        for name in re.findall(r"^[ \t]*([^#\s]+)", series.read_text(), re.MULTILINE):
            apply_patch(series.parent / name, root)


def apply_patch(patch: Path, root: Path) -> None:
    """Apply a unified diff to a source tree.

    Raises:
        PackagesUnavailable: The patch does not apply, or the host lacks git.
    """
    # Inside a repository, git would silently skip all paths of the patch.
    _run("git", f"--git-dir={os.devnull}", "apply", str(patch), folder=root)


def _write_version_headers(root: Path) -> None:
    """Generate the headers that nghttp2, nghttp3 and ngtcp2 have only in their release archives."""
    numbers = re.findall(r"\d+", read_source_version(root))[:3]
    for template in root.glob("lib/includes/*/*.h.in"):
        text = template.read_text().replace("@PACKAGE_VERSION@", ".".join(numbers))
        text = text.replace("@PACKAGE_VERSION_NUM@", f"0x{bytes(map(int, numbers)).hex()}")
        template.with_suffix("").write_text(text)


@contextlib.contextmanager
def _staging(directory: Path) -> Iterator[Path]:
    """Yield a temporary directory, whose subdirectory `root` then becomes `directory`."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory.parent, prefix="packages-") as scratch:
        work = Path(scratch).resolve()
        yield work
        if not directory.exists():  # A concurrent build may have finished first.
            (work / "root").rename(directory)


def _prepare_apt(kind: str, work: Path) -> list[str]:
    """Fetch the `deb` or `deb-src` lists, and return an apt command that checks Debian's keys."""
    if shutil.which("apt-get") is None:
        raise PackagesUnavailable("this host has no apt-get")
    if not KEYRING.exists():
        raise PackagesUnavailable(
            f"{KEYRING} is missing\nRun `apt-get install debian-archive-keyring`"
        )
    for place in ("lists/partial", "cache/archives/partial"):
        (work / place).mkdir(parents=True)
    mirror, security = find_mirrors()
    suites = [f"{mirror} {SUITE}", f"{security} {SUITE}-security"]
    if kind == "deb-src":
        suites.append(f"{mirror} {SUITE}-backports")
    sources = work / "sources.list"
    sources.write_text("".join(f"{kind} [signed-by={KEYRING}] {suite} main\n" for suite in suites))
    options = {
        "Dir::Etc::SourceList": sources,
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::Etc::Preferences": "/dev/null",
        "Dir::Etc::PreferencesParts": "/dev/null",
        "Dir::State::Lists": work / "lists",
        "Dir::State::status": "/dev/null",
        "Dir::Cache": work / "cache",
        "APT::Default-Release": "",
        "APT::Get::AllowUnauthenticated": "false",
        "Acquire::AllowInsecureRepositories": "false",
        "Acquire::AllowWeakRepositories": "false",
        "APT::Sandbox::User": "root",
        "Acquire::Languages": "none",
        "Acquire::Retries": 3,
        "Debug::NoLocking": 1,
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
    _run(*apt, "--error-on=any", "update", folder=work)
    return apt


def find_mirrors() -> tuple[str, str]:
    """Return the Debian and security mirror URLs of this host's apt, or the official ones."""
    command = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Origin: Debian"]
    used = []
    if shutil.which("apt-get"):
        listed = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        used = [address.rstrip("/") for address in listed.split()]
    mirror = next((address for address in used if address.endswith("/debian")), MIRROR)
    security = next(
        (address for address in used if address.endswith("/debian-security")), f"{MIRROR}-security"
    )
    return mirror, security


def _run(*command: str, folder: Path) -> str:
    if shutil.which(command[0]) is None:
        raise PackagesUnavailable(f"this host has no {command[0]}")
    environment = os.environ | {"LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        output = (done.stderr or done.stdout).strip()[-ERROR_CHARACTERS_MAX:]
        raise PackagesUnavailable(f"{command[0]} failed\n{output}")
    return done.stdout


if __name__ == "__main__":
    try:
        unpack(sys.argv[2:], Path(sys.argv[1]))
    except PackagesUnavailable as error:
        sys.exit(f"cannot fetch {', '.join(sys.argv[2:])}: {error}")
