"""Downloads packages of Debian 13 and unpacks them into a directory.

apt runs with private lists and a private cache, so it needs no root and installs nothing.

Usage: `python build/debian_packages.py DIRECTORY PACKAGE...`.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

SUITE = "trixie"
BACKPORTS = "libngtcp2-* libnghttp3-*"
"""Packages that come from the backports, unless the suite itself has a later version."""
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
MIRROR = "http://deb.debian.org/debian"
ERROR_CHARACTERS_MAX = 2000


class PackagesUnavailable(Exception):
    """The packages cannot be downloaded or unpacked on this host."""


def unpack(packages: Sequence[str], directory: Path) -> dict[str, str]:
    """Unpack the packages, without their dependencies, and return the version of each.

    `directory` must not exist. It appears only when it is complete.

    Raises:
        PackagesUnavailable: The host lacks apt or Debian's keys, or the download failed.
    """
    if shutil.which("apt-get") is None or shutil.which("dpkg-deb") is None:
        raise PackagesUnavailable("this host has no apt-get")
    if not KEYRING.exists():
        raise PackagesUnavailable(
            f"{KEYRING} is missing\nRun `apt-get install debian-archive-keyring`"
        )
    directory.parent.mkdir(parents=True, exist_ok=True)
    versions = {}
    with tempfile.TemporaryDirectory(dir=directory.parent, prefix="packages-") as scratch:
        work = Path(scratch).resolve()
        _download(packages, work)
        for package in sorted(work.glob("*.deb")):
            name, version = _run("dpkg-deb", "--show", str(package), folder=work).split()
            versions[name.partition(":")[0]] = version
            _run("dpkg-deb", "-x", str(package), "root", folder=work)
        (work / "root").rename(directory)
    return versions


def _download(packages: Sequence[str], work: Path) -> None:
    """Download the packages into `work`. apt verifies them against Debian's keys."""
    for place in ("lists/partial", "cache/archives/partial"):
        (work / place).mkdir(parents=True)
    mirror, security = _mirrors()
    sources = work / "sources.list"
    signed = f"deb [signed-by={KEYRING}]"
    sources.write_text(
        f"{signed} {mirror} {SUITE} main\n{signed} {security} {SUITE}-security main\n"
        f"{signed} {mirror} {SUITE}-backports main\n"
    )
    # 500 is the priority of the other suites, so apt selects the latest version of all three.
    preferences = work / "preferences"
    preferences.write_text(
        f"Package: {BACKPORTS}\nPin: release n={SUITE}-backports\nPin-Priority: 500\n"
    )
    options = {
        "Dir::Etc::SourceList": sources,
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::Etc::Preferences": preferences,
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
    _run(*apt, "download", *packages, folder=work)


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


def _run(*command: str, folder: Path) -> str:
    environment = os.environ | {"LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"}
    done = subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        output = (done.stderr or done.stdout).strip()[-ERROR_CHARACTERS_MAX:]
        raise PackagesUnavailable(
            f"{command[0]} failed\n{output}\nCheck that `apt-get update` works on this host"
        )
    return done.stdout


if __name__ == "__main__":
    try:
        unpack(sys.argv[2:], Path(sys.argv[1]))
    except PackagesUnavailable as error:
        sys.exit(f"cannot fetch {', '.join(sys.argv[2:])}: {error}")
