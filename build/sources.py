"""Fetches and verifies the sources of the C and C++ libraries in sources.toml.

A library comes from the first of these places that applies:

1. The system, if `NEUROCACHE_SYSTEM_LIBRARIES` names it.
2. The directory `NEUROCACHE_SOURCES`, as a source tree or as the pinned archive. With this
   variable, nothing is downloaded.
3. The pinned archive, from the Python package index, or from upstream or else Debian's mirror.
4. Debian's current signed source, if the pinned archive is unavailable. The checkout keeps it
   until `make clean`.

An archive is verified before it is unpacked. A release accepts only pinned archives. The files in
patches/NAME are then applied to a copy of the sources, wherever these came from.

Usage: `python build/sources.py` fetches the sources. With a directory as its argument, it saves the
pinned archives there for an offline build.
"""

from __future__ import annotations

import argparse
import hashlib
import http.client
import io
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal

import build_cache
import debian_packages
import source_archive

ROOT = Path(__file__).resolve().parent.parent
LOCK = ROOT / "build" / "sources.toml"
PATCHES = ROOT / "build" / "patches"
DEBIAN_SOURCES = ROOT / "build" / "out" / "debian-sources"

DIRECTORY_VARIABLE = "NEUROCACHE_SOURCES"
SYSTEM_VARIABLE = "NEUROCACHE_SYSTEM_LIBRARIES"
RELEASE_VARIABLE = "NEUROCACHE_RELEASE"
UPSTREAM_TIMEOUT_S = 10
"""Short, because a firewall may drop the packets, and the mirror has the same file."""
MIRROR_TIMEOUT_S = 120


class ArchiveUnavailable(Exception):
    """No location has the archive. The message lists the error of each."""


@dataclass(frozen=True)
class Pin:
    """One library of sources.toml.

    Attributes:
        release: Version of the archive. It differs from `version` for a bundled library.
        archive: File name of the archive, with the placeholder `{release}`.
        repository: The upstream project. Without `python_package`, its releases have the archive.
        cpe: Vendor and product in the Common Platform Enumeration, for vulnerability scanners.
        version_header: Glob pattern of the header that defines the version.
        version_macro: Regular expression for the macros whose values, joined by dots, give it.
        version_min: Oldest accepted version. Raise it when a vulnerability becomes known.
        license_file: Path in the sources, or else in this repository. In a C file, the notice
            consists of the comments that name a copyright.
        python_package: The package whose source distribution is the archive.
        subdirectory: Location of the library in the archive.
        debian_package: The source package to fall back to.
        pkg_config: Modules of the system library. Empty if none can be used.
        components: Code of other projects inside the library.
    """

    name: str
    version: str
    release: str
    sha256: str
    archive: str
    repository: str
    cpe: str
    version_header: str
    version_macro: str
    version_min: str
    license: str
    license_file: str
    python_package: str = ""
    subdirectory: str = ""
    debian_package: str = ""
    pkg_config: Sequence[str] = ()
    components: Sequence[Mapping[str, str]] = ()

    @property
    def file_name(self) -> str:
        return self.archive.format(release=self.release)

    @property
    def patches(self) -> list[Path]:
        """The project's changes to the library, in the order in which they are applied."""
        return sorted((PATCHES / self.name).glob("*.patch"))

    @property
    def publisher(self) -> str:
        return "the Python package index" if self.python_package else self.repository


@dataclass(frozen=True)
class Source:
    """The copy of a library that a build uses. A system library has no `directory`."""

    pin: Pin
    origin: Literal["pinned", "debian", "directory", "system"]
    version: str
    directory: Path | None

    @property
    def debian_version(self) -> str:
        """The package version, which identifies Debian's patches. Empty for another origin."""
        if self.origin != "debian" or self.directory is None:
            return ""
        return debian_packages.read_source_version(self.directory)

    def describe(self) -> dict[str, Any]:
        """Return the library's entry in the inventory, with its license notices."""
        pin = self.pin
        entry: dict[str, Any] = {
            "name": pin.name,
            "version": self.debian_version or self.version,
            "origin": self.origin,
            "url": pin.repository,
            "cpe": f"cpe:2.3:a:{pin.cpe}:{self.version}:*:*:*:*:*:*:*",
            "license": pin.license,
            "notice": self._read_notice(pin.license_file),
            "components": [
                {
                    "name": component["name"],
                    "license": component["license"],
                    "notice": self._read_notice(component["license_file"]),
                }
                for component in pin.components
            ],
        }
        if self.origin == "pinned":
            entry |= {"archive": pin.file_name, "sha256": pin.sha256}
        if patches := pin.patches:
            entry["patches"] = [{"name": each.name, "diff": each.read_text()} for each in patches]
        return entry

    def _read_notice(self, name: str) -> str:
        if self.directory is None:
            return f"See the system's package of {self.pin.name}."
        file = (ROOT if name.startswith("packaging/") else self.directory) / name
        text = file.read_text(encoding="utf-8")
        if file.suffix not in {".c", ".h"}:
            return text
        comments = re.findall(r"/\*.*?\*/", text, re.DOTALL)
        return "\n\n".join(comment for comment in comments if "Copyright" in comment)


def read_lock() -> dict[str, Pin]:
    """Return the pins by library name."""
    return {name: Pin(name, **keys) for name, keys in tomllib.loads(LOCK.read_text()).items()}


def resolve_all() -> list[Source]:
    """Return the source of every library, and fetch those that are missing.

    Raises:
        SystemExit: A source is unavailable or unacceptable. The message suggests a fix.
    """
    pins = read_lock().values()
    supported = [pin.name for pin in pins if pin.pkg_config]
    if unknown := _list_system_libraries().difference(supported):
        raise SystemExit(
            f"{SYSTEM_VARIABLE} names {', '.join(sorted(unknown))}: "
            f"expected any of {', '.join(supported)}"
        )
    with ThreadPoolExecutor(len(pins)) as pool:
        return list(pool.map(_resolve, pins))


def _resolve(pin: Pin) -> Source:
    source = _locate(pin)
    found = f"{pin.name} {source.version} from {source.directory or 'the system'}"
    if source.origin != "pinned" and _is_release():
        raise SystemExit(
            f"a release cannot use {found}: expected the pinned {pin.file_name}\n"
            f"Unset {SYSTEM_VARIABLE}, and keep only archives in {DIRECTORY_VARIABLE}"
        )
    if parse_version(source.version) < parse_version(pin.version_min):
        raise SystemExit(f"cannot use {found}: expected {pin.version_min} or later")
    return _patch(source) if pin.patches else source


def _patch(source: Source) -> Source:
    """Return a copy of the source with its patches. Exit if one cannot be applied."""
    pin, original = source.pin, source.directory
    if original is None:
        raise SystemExit(
            f"cannot use the system's {pin.name}: it lacks the patches in {PATCHES / pin.name}\n"
            f"Remove {pin.name} from {SYSTEM_VARIABLE}"
        )

    def fill(entry: Path) -> None:
        shutil.copytree(original, entry, copy_function=shutil.copyfile, dirs_exist_ok=True)
        for patch in pin.patches:
            try:
                debian_packages.apply_patch(patch, entry)
            except debian_packages.PackagesUnavailable as error:
                raise SystemExit(
                    f"cannot apply {patch} to {pin.name} {source.version}: {error}\n"
                    "Update the patch, or delete it if this version contains its changes"
                ) from None

    inputs = [*build_cache.read_tree(original), *map(Path.read_bytes, pin.patches)]
    return replace(source, directory=build_cache.get_entry(f"patched-{pin.name}", inputs, fill))


def _locate(pin: Pin) -> Source:
    if pin.name in _list_system_libraries():
        return Source(pin, "system", run_pkg_config("--modversion", pin)[0], None)
    if offline := os.environ.get(DIRECTORY_VARIABLE):
        return _locate_offline(pin, Path(offline).absolute())
    fallback = DEBIAN_SOURCES / f"{pin.name}-{pin.sha256[:8]}"
    if _is_release() or not fallback.exists():
        try:
            return _unpack(pin, lambda: _fetch(pin))
        except ArchiveUnavailable as error:
            _fall_back(pin, fallback, error)
    return Source(pin, "debian", read_version(pin, fallback), fallback)


def _locate_offline(pin: Pin, directory: Path) -> Source:
    if (tree := directory / pin.name).is_dir():
        return Source(pin, "directory", read_version(pin, tree), tree)
    archive = directory / pin.file_name
    if not archive.is_file():
        raise SystemExit(
            f"{DIRECTORY_VARIABLE}={directory} has neither {archive.name} nor {pin.name}/\n"
            f"Run `.venv/bin/python build/sources.py {directory}` on a host with network access"
        )
    content = _read_archive(pin, archive, "Download the file again")
    return _unpack(pin, lambda: content)


def _read_archive(pin: Pin, archive: Path, fix: str) -> bytes:
    content = archive.read_bytes()
    if mismatch := _find_mismatch(pin, content):
        raise SystemExit(f"{archive}: {mismatch}\n{fix}")
    return content


def _unpack(pin: Pin, read_verified: Callable[[], bytes]) -> Source:
    def fill(entry: Path) -> None:
        source_archive.unpack(io.BytesIO(read_verified()), entry, pin.subdirectory)

    inputs = [pin.sha256.encode(), pin.subdirectory.encode()]
    inputs.append(Path(source_archive.__file__).read_bytes())
    directory = build_cache.get_entry(f"source-{pin.name}", inputs, fill)
    return Source(pin, "pinned", read_version(pin, directory), directory)


def _fetch(pin: Pin) -> bytes:
    """Return the verified archive. It is cached, because two libraries can share one."""

    def fill(entry: Path) -> None:
        (entry / "archive").write_bytes(download(pin))

    kind = f"archive-{pin.python_package or pin.name}"
    entry = build_cache.get_entry(kind, [pin.sha256.encode()], fill)
    return _read_archive(pin, entry / "archive", f"Delete {entry}")


def download(pin: Pin) -> bytes:
    """Return the archive from the first location that has it with the pinned checksum.

    Raises:
        ArchiveUnavailable: No location has the file.
        SystemExit: The file exists only with another checksum. This never causes a fallback.
    """
    errors, has_mismatch = [f"cannot download {pin.file_name}"], False
    for location, read in _list_locations(pin):
        try:
            content = read()
        except (OSError, http.client.HTTPException) as error:
            errors.append(f"  {location}: {error}")
            continue
        if not (mismatch := _find_mismatch(pin, content)):
            return content
        errors.append(f"  {location}: {mismatch}")
        # The error page of a filtering proxy only means that the file is unavailable.
        has_mismatch |= tarfile.is_tarfile(io.BytesIO(content))
    if has_mismatch:
        errors.append(f"Check the proxy or mirror, and the entry [{pin.name}] in {LOCK}")
        raise SystemExit("\n".join(errors))
    raise ArchiveUnavailable("\n".join(errors))


def download_unverified(pin: Pin) -> bytes:
    """Return the archive from its publisher, without checking it. Raises OSError on failure."""
    if pin.python_package:
        return read_package_index(pin.python_package, pin.file_name)
    url = f"{pin.repository}/releases/download/v{pin.release}/{pin.file_name}"
    return _read_url(url, UPSTREAM_TIMEOUT_S)


def _list_locations(pin: Pin) -> Iterator[tuple[str, Callable[[], bytes]]]:
    yield pin.publisher, lambda: download_unverified(pin)
    if not pin.python_package:
        package, suffix = pin.debian_package, pin.archive.partition("{release}")[2]
        path = f"pool/main/{package[0]}/{package}/{package}_{pin.release}.orig{suffix}"
        url = f"{debian_packages.find_mirrors()[0]}/{path}"
        yield url, lambda: _read_url(url, MIRROR_TIMEOUT_S)


def _read_url(url: str, timeout_s: float) -> bytes:
    try:
        with urllib.request.urlopen(url, timeout=timeout_s) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        error.close()
        raise


def read_package_index(*arguments: str) -> bytes:
    """Return the output of package_index.py. Raises OSError if it fails."""
    command = [sys.executable, str(ROOT / "build" / "package_index.py"), *arguments]
    result = subprocess.run(command, capture_output=True, check=False)
    if result.returncode:
        raise OSError(result.stderr.decode().strip().rpartition("\n")[2])
    return result.stdout


def _find_mismatch(pin: Pin, content: bytes) -> str | None:
    digest = hashlib.sha256(content).hexdigest()
    return None if digest == pin.sha256 else f"wrong SHA-256 {digest}, expected {pin.sha256}"


def _fall_back(pin: Pin, directory: Path, error: ArchiveUnavailable) -> None:
    fix = f"Supply the archives in {DIRECTORY_VARIABLE}=DIR, or run build/update_sources.py"
    if not pin.debian_package:
        raise SystemExit(f"{error}\n{fix}")
    if _is_release():
        raise SystemExit(f"{error}\nA release does not fall back to Debian's source\n{fix}")
    try:
        debian_packages.unpack_source(pin.debian_package, directory)
    except debian_packages.PackagesUnavailable as debian_error:
        raise SystemExit(f"{error}\n  Debian's source: {debian_error}\n{fix}") from None
    version = debian_packages.read_source_version(directory)
    print(
        f"warning: {error}\nUsing Debian's signed source {pin.debian_package} {version} instead",
        file=sys.stderr,
    )


def read_version(pin: Pin, directory: Path) -> str:
    """Return the version that the library's header declares. Exit if there is none."""
    pattern = rf'#define {pin.version_macro}\s+"?(\d[\d.]*)'
    for header in sorted(directory.glob(pin.version_header)):
        if parts := re.findall(pattern, header.read_text(encoding="utf-8")):
            return ".".join(parts)
    raise SystemExit(
        f"cannot read the version of {pin.name} from {directory / pin.version_header}\n"
        "Use an unpacked release archive"
    )


def parse_version(version: str) -> list[int]:
    """Return the numbers of a version, for comparisons."""
    return [int(number) for number in re.findall(r"\d+", version)]


def run_pkg_config(option: str, pin: Pin) -> list[str]:
    """Return the words that pkg-config prints for a system library. Exit if it is missing."""
    command = [os.environ.get("PKG_CONFIG", "pkg-config"), option, *pin.pkg_config]
    try:
        return subprocess.check_output(command, text=True).split()
    except OSError, subprocess.CalledProcessError:
        raise SystemExit(
            f"cannot find the system library {pin.name}: `{' '.join(command)}` failed\n"
            "Install pkg-config and the library's development package"
        ) from None


def _list_system_libraries() -> set[str]:
    return set(os.environ.get(SYSTEM_VARIABLE, "").replace(",", " ").split())


def _is_release() -> bool:
    return os.environ.get(RELEASE_VARIABLE) == "1"


def save_archives(directory: Path) -> None:
    """Write the pinned archives to `directory`. Exit if one is unavailable."""
    directory.mkdir(parents=True, exist_ok=True)
    try:
        for pin in read_lock().values():
            (directory / pin.file_name).write_bytes(_fetch(pin))
    except ArchiveUnavailable as error:
        raise SystemExit(str(error)) from None


def main() -> None:
    """Fetch the sources and name those that are not pinned, or save the archives."""
    parser = argparse.ArgumentParser(description="Fetch the libraries in build/sources.toml")
    parser.add_argument("directory", nargs="?", type=Path, help="save the archives here instead")
    if directory := parser.parse_args().directory:
        save_archives(directory)
        return
    for source in resolve_all():
        if source.origin == "debian":
            print(
                f"warning: this build uses Debian's {source.pin.name} {source.debian_version}, "
                "because the pinned archive was unavailable; run `make clean` to try it again",
                file=sys.stderr,
            )


if __name__ == "__main__":
    main()
