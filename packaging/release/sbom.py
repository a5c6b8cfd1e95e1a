"""Generates the software bill of materials (SBOM) in CycloneDX 1.6 JSON.

Components and versions are read from what is installed on the build host. Users can check the SBOM
to see whether a library vulnerability affects them.
"""

from __future__ import annotations

import hashlib
import json
import platform
import subprocess
import uuid
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Any

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import boringssl
import neuro
import protocol_libraries

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

ROOT = Path(__file__).resolve().parents[2]
COMPRESSORS = {
    "zlib": ("zlib.pc", "Zlib"),
    "brotli": ("libbrotlienc.pc", "MIT"),
    "zstd": ("libzstd.pc", "BSD-3-Clause"),
}
"""Compression libraries linked into the engine, with their pkg-config files and licenses."""


def describe(program: Path, frozen: Path, ml_packages: Sequence[str] = ()) -> dict[str, Any]:
    """Build the reproducible SBOM document for the single binary.

    Args:
        program: The binary to be released.
        frozen: The directory it was packed from, including the bundled system libraries.
        ml_packages: The Python packages in its ML bundle.
    """
    with program.open("rb") as content:
        digest = hashlib.file_digest(content, "sha256").hexdigest()
    parts = [*_packages("neurocache"), *_linked(), *_system(frozen), *_pages()]
    parts += [part for part in map(_package, ml_packages) if part not in parts]
    libvips = metadata.version("pyvips-binary")  # It has the version of the library in it.
    parts.append(_component("libvips", libvips, "generic", "LGPL-3.0-or-later"))
    parts.append(_component("cpython", platform.python_version(), "generic", "PSF-2.0"))
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "serialNumber": f"urn:uuid:{uuid.uuid5(uuid.NAMESPACE_URL, digest)}",
        "version": 1,
        "metadata": {
            "component": {
                "type": "application",
                "name": "neurocache",
                "version": neuro.__version__,
                "hashes": [{"alg": "SHA-256", "content": digest}],
            }
        },
        "components": sorted(parts, key=lambda part: str(part["purl"])),
    }


def _component(
    name: str, version: str, kind: str, license_name: str | None = None
) -> dict[str, Any]:
    part: dict[str, Any] = {"type": "library", "name": name, "version": version}
    if license_name:
        part["licenses"] = [{"license": {"name": license_name}}]
    return part | {"purl": f"pkg:{kind}/{name.replace('@', '%40')}@{version}"}


def _packages(root: str) -> Iterator[dict[str, Any]]:
    """Yield the Python packages that a node loads, by following declared dependencies."""
    seen, wanted = {root}, [root]
    while wanted:
        for text in metadata.requires(wanted.pop()) or []:
            needed = Requirement(text)
            name = canonicalize_name(needed.name)
            if name in seen or (needed.marker and not needed.marker.evaluate({"extra": ""})):
                continue
            seen.add(name)
            wanted.append(name)
            yield _package(name)


def _package(name: str) -> dict[str, Any]:
    facts = metadata.metadata(name)
    licenses = facts.get_all("License-Expression") or [
        line.rpartition(" :: ")[2]
        for line in facts.get_all("Classifier") or []
        if line.startswith("License ::")
    ]
    return _component(canonicalize_name(name), facts["Version"], "pypi", next(iter(licenses), None))


def _linked() -> Iterator[dict[str, Any]]:
    folder = protocol_libraries.library_folder()
    yield _component("boringssl", f"grpc-{boringssl.GRPC_VERSION}", "generic", "Apache-2.0")
    for name in protocol_libraries.VERSIONS_MIN:
        yield _component(name, str(protocol_libraries.read_version(folder, name)), "generic", "MIT")
    for name, version in protocol_libraries.read_package_versions(folder).items():
        yield _component(f"debian/{name}", version, "deb") | {"name": name}
    for name, (file, license_name) in COMPRESSORS.items():
        description = (folder / "lib" / "pkgconfig" / file).read_text()
        version = description.partition("Version:")[2].split()[0]
        yield _component(name, version, "generic", license_name)


def _system(frozen: Path) -> Iterator[dict[str, Any]]:
    """Yield the Debian packages whose libraries are copied into the frozen directory."""
    names = {file.name for file in (frozen / "_internal").glob("*.so*")}
    search = subprocess.run(
        ["dpkg-query", "--search", *(f"*/{name}" for name in sorted(names))],
        capture_output=True,
        text=True,
        check=False,  # A library without a package came with Python, which is listed.
    )
    owners = {line.split(":")[0] for line in search.stdout.splitlines() if ", " not in line}
    for owner in sorted(owners):
        show = ["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Version}\n", owner]
        said = subprocess.run(show, capture_output=True, text=True, check=True).stdout.split()
        if said[0] == "installed":
            yield _component(f"debian/{owner}", said[1], "deb") | {"name": owner}


def _pages() -> Iterator[dict[str, Any]]:
    """Yield the npm packages that the dashboard ships to the browser."""
    locked = json.loads((ROOT / "web" / "package-lock.json").read_text())["packages"]
    for path, package in locked.items():
        if path and not package.get("dev") and not package.get("devOptional"):
            name = path.rpartition("node_modules/")[2]
            yield _component(name, package["version"], "npm", package.get("license"))
