"""Checks that the bundled ELF files need nothing from a host except an old glibc."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

GLIBC_MINOR = 28
"""The program runs with glibc 2.28, as in RHEL 8. torch's wheel needs that version too."""
_GLIBC_LIBRARY = re.compile(r"ld-linux|lib(c|dl|m|mvec|pthread|resolv|rt|util)\.so")


def is_elf(file: Path) -> bool:
    """Whether the path leads to a program or a shared library."""
    if not file.is_file():
        return False
    with file.open("rb") as content:
        return content.read(4) == b"\x7fELF"


def find(*paths: Path) -> list[Path]:
    """Return the ELF files among these files, and in these directories."""
    return [file for path in paths for file in (path, *path.rglob("*")) if is_elf(file)]


def read_requirements(file: Path) -> tuple[int, set[str]]:
    """Return the minor version of glibc and the other libraries that a file needs."""
    command = ["readelf", "--dynamic", "--version-info", "--wide", str(file)]
    text = subprocess.check_output(command, text=True, env=os.environ | {"LC_ALL": "C"})
    versions = text.partition("Version needs")[2].replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36")
    minor = max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", versions)), default=0)
    libraries = re.findall(r"\(NEEDED\).*\[(.*)\]", text)
    return minor, {name for name in libraries if not _GLIBC_LIBRARY.match(name)}


def find_glibc_version(*paths: Path) -> str:
    """Return the oldest supported glibc version that can load all of the files."""
    return f"2.{max([GLIBC_MINOR, *(read_requirements(file)[0] for file in find(*paths))])}"


def check_portable(*paths: Path) -> None:
    """Exit with an error if a file needs a newer glibc, or a library that is not among them."""
    files, errors = find(*paths), []
    for file in files:
        minor, libraries = read_requirements(file)
        if minor > GLIBC_MINOR:
            errors.append(f"{file} needs glibc 2.{minor}, expected at most 2.{GLIBC_MINOR}")
        if missing := libraries - {each.name for each in files}:
            errors.append(f"{file} needs {', '.join(sorted(missing))}, which is not bundled")
    if errors:
        sys.exit("\n".join(["the program is not portable:", *errors]))
