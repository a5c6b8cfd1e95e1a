"""The inventory of third-party software, from which the notices and the SBOM are rendered.

Every bundled file is traced to its owner: a package of requirements.lock, the interpreter, or a
shared library of the runtime environment. components.toml adds what wheels embed. A file without
an owner, an undeclared package or library, and a missing or unacceptable license fail the build.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import tomllib
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import quote

import elf_files

import notices
import python_packages
from notices import Component

if TYPE_CHECKING:
    from runtime import Runtime

FILE_NAME: Final = "inventory.json"
"""Next to the directory that it describes."""
LICENSES_VARIABLE: Final = "NEUROCACHE_LICENSES"
"""A directory with license texts such as `libssl.txt`, for hosts without micromamba and dpkg."""
_REVIEWED: Final = tomllib.loads(Path(__file__).with_name("components.toml").read_text())
_UNDECLARED_LICENSES: Final = {"requests-unixsocket": ["Apache-2.0"]}
"""Reviewed Python packages that ship a license text, but do not name it in their metadata."""
_GPL: Final = re.compile(r"\bA?GPL|GNU (Affero )?General Public")


class InventoryError(SystemExit):
    """The program contains something that is undeclared, or that it cannot be shipped with."""

    def __init__(
        self, problem: str, fix: str = "Review it, and update packaging/components.toml"
    ) -> None:
        super().__init__(f"inventory: {problem}\n{fix}")


def write(components: list[Component], directory: Path) -> None:
    """Check the licenses, and write the notices into `directory` and the inventory next to it."""
    for component, depth in notices.walk(components):
        name, license_name = component["name"], component["license"]
        if not license_name or not (depth or component.get("notice")):
            raise InventoryError(f"{name} has no license name or text")
        for term in license_name.split(" AND "):
            if all(_GPL.search(each) and " WITH " not in each for each in term.split(" OR ")):
                raise InventoryError(f"{name} is under the GPL: {license_name}", "Do not bundle it")
    notices.write(components, directory)
    directory.with_name(FILE_NAME).write_text(json.dumps(components))


def read(directory: Path) -> list[Component]:
    """Return the inventory that `write` stored for `directory`."""
    return list(json.loads(directory.resolve().with_name(FILE_NAME).read_bytes()))


def describe_program(files: Iterable[Path], runtime: Runtime) -> list[Component]:
    """Return the components of a program that PyInstaller built from these third-party files."""
    site, standard, prefix = (
        Path(runtime.evaluate(expression)).resolve()
        for expression in (
            "sysconfig.get_path('purelib')",
            "sysconfig.get_path('stdlib')",
            "sys.base_prefix",
        )
    )
    packaged, libraries = [], {}
    for file in sorted(file.parent.resolve() / file.name for file in files):
        if file.is_relative_to(site) or file.is_relative_to(
            runtime.directory.resolve() / "freezer"
        ):
            packaged.append(file)
        elif runtime.is_locked and not file.is_relative_to(prefix):
            raise InventoryError(
                f"{file} comes from the build host",
                "Exclude it in packaging/neurocache.spec, or add it in packaging/runtime.py",
            )
        elif not file.is_relative_to(standard) and not file.name.startswith("libpython"):
            library = describe_library(file, prefix)
            libraries[library["name"]] = library
    version = runtime.evaluate("sys.version.split()[0]")
    interpreter = _make_component(
        "cpython", {"version": version, "license": "PSF-2.0", "cpe": "python:python"}
    )
    interpreter["origin"] = "pinned" if runtime.is_locked else "system"
    interpreter["notice"] = _read_texts([standard / "LICENSE.txt"])
    bootloader = describe_package(metadata.distribution("pyinstaller"), [])
    bootloader["license"] = "GPL-2.0-or-later WITH Bootloader-exception"
    return [
        interpreter,
        bootloader,
        *libraries.values(),
        *describe_packages(packaged, site, "runtime"),
    ]


def describe_packages(files: Iterable[Path], site: Path, *groups: str) -> Iterator[Component]:
    """Yield the packages in `site` that own the files. They must be locked for one of `groups`."""
    pins = python_packages.select(*groups)
    packages = metadata.distributions(path=[str(site)])
    owners = {site / file: package for package in packages for file in package.files or ()}
    bundled = defaultdict(list)
    fix = "Exclude it in packaging/neurocache.spec, or declare its package in pyproject.toml"
    for file in files:
        if file not in owners:
            raise InventoryError(f"{file} does not belong to a declared package", fix)
        bundled[owners[file]].append(file)
    for package, its_files in bundled.items():
        pin = pins.get(python_packages.parse_name(package.name))
        if pin is None or pin.version != package.version:
            raise InventoryError(f"{package.name} {package.version} is not a declared package", fix)
        yield describe_package(package, list(filter(elf_files.is_elf, its_files)))


def describe_package(package: metadata.Distribution, native_files: Collection[Path]) -> Component:
    """Return an installed Python package with the components that are embedded in it."""
    name, headers = python_packages.parse_name(package.name), package.metadata
    classifiers = [
        line.rpartition(" :: ")[2]
        for line in headers.get_all("Classifier") or ()
        if line.startswith("License ::")
    ]
    declared = headers.get_all("License-Expression") or classifiers or headers.get_all("License")
    texts = (
        Path(file.locate())
        for file in package.files or ()
        if notices.LICENSE_FILE.search(file.name) and file.suffix not in (".py", ".pyc", ".h")
    )
    return Component(
        name=name,
        version=package.version,
        license=", ".join(declared or _UNDECLARED_LICENSES.get(name) or ()).partition("\n")[0],
        notice=_read_texts(texts),
        purl=f"pkg:pypi/{name}@{package.version}",
        components=_describe_embedded(name, package, native_files),
    )


def _describe_embedded(
    name: str, package: metadata.Distribution, native_files: Collection[Path]
) -> list[Component]:
    if native_files and name not in _REVIEWED["wheels"]:
        raise InventoryError(f"{name} contains undeclared native code")
    entries = dict(_REVIEWED["wheels"].get(name, {}))
    if (reviewed := entries.pop("reviewed", package.version)) != package.version:
        raise InventoryError(
            f"the libraries in {name} are declared for {reviewed}, not for {package.version}"
        )
    patterns = [entry["file"] for entry in entries.values() if "file" in entry]
    for file in native_files:
        if file.parent.suffix == ".libs" and not any(map(file.match, patterns)):
            raise InventoryError(f"{name} contains the undeclared library {file.name}")
    found = [
        _make_component(key, facts | entries.pop(key, {})) for key, facts in _read_sboms(package)
    ]
    return found + [
        _make_component(key, entry)
        for key, entry in entries.items()
        if "file" not in entry or any(file.match(entry["file"]) for file in native_files)
    ]


def _read_sboms(package: metadata.Distribution) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the name and facts of each component in a wheel's own SBOMs (PEP 770)."""
    for file in (file for file in package.files or () if file.parent.name == "sboms"):
        for each in json.loads(file.read_text()).get("components", ()):
            if each.get("scope") != "excluded":  # Only the wheel's build used it.
                purl = each.get("purl", "").partition("?")[0]
                names = (entry.get("expression", "") for entry in each.get("licenses", ()))
                facts = {"version": each.get("version", ""), "license": " AND ".join(names)}
                # The crate `openssl` is not the library of that name.
                prefix = "rust-" if purl.startswith("pkg:cargo/") else ""
                yield prefix + each["name"], facts | {"purl": purl}


def describe_library(file: Path, prefix: Path) -> Component:
    """Return the package of a shared library in the interpreter's `prefix` or on the build host."""
    name = file.name.partition(".so")[0]
    if name not in _REVIEWED["libraries"]:
        raise InventoryError(f"{file} is an undeclared library")
    facts = _find_conda_package(file, prefix) or _find_system_package(file, name)
    return _make_component(facts["name"], _REVIEWED["libraries"][name] | facts)


def describe_conda_packages(files: Iterable[Path], prefix: Path) -> list[Component]:
    """Return the conda packages in `prefix` that own the files."""
    components = {}
    for file in files:
        facts = _find_conda_package(file, prefix)
        if facts is None or facts["name"] not in _REVIEWED["conda"]:
            raise InventoryError(f"{file} does not belong to a declared conda package")
        name = facts["name"]
        components[name] = _make_component(name, _REVIEWED["conda"][name] | facts)
    return [*components.values()]


def _find_conda_package(file: Path, prefix: Path) -> dict[str, str] | None:
    for record in (json.loads(each.read_bytes()) for each in prefix.glob("conda-meta/*.json")):
        if os.path.relpath(file, prefix) in record["files"]:
            texts = prefix / "licenses" / record["name"]
            if not texts.exists():  # The host's own Python can come from conda too.
                texts = Path(record["extracted_package_dir"], "info/licenses")
            return {key: record[key] for key in ("name", "version", "sha256")} | {
                "purl": "pkg:conda/{name}@{version}?build={build}&subdir={subdir}".format_map(
                    record
                ),
                "notice": _read_texts(texts.rglob("*")),
            }
    return None


def _find_system_package(file: Path, name: str) -> dict[str, str]:
    if directory := os.environ.get(LICENSES_VARIABLE):
        text = _read_texts([Path(directory, f"{name}.txt")])
        return {"name": file.name, "origin": "system", "notice": text}
    try:
        owner = _query_dpkg("--search", f"*/{file.resolve().name}").partition(": ")[0]
        package, version = _query_dpkg(
            "--show", "--showformat=${Package} ${Version}", owner
        ).split()
    except (OSError, subprocess.CalledProcessError) as error:
        raise InventoryError(
            f"no license text for {file}: {error}",
            f"Install micromamba, or put it into DIR/{name}.txt and set {LICENSES_VARIABLE}=DIR",
        ) from error
    return {
        "name": package,
        "version": version,
        "origin": "system",
        "purl": f"pkg:deb/debian/{package}@{quote(version)}",
        "cpe": "",  # Debian fixes vulnerabilities without changing the upstream version.
        "notice": _read_texts([Path("/usr/share/doc", package, "copyright")]),
    }


def _query_dpkg(*arguments: str) -> str:
    command = ["dpkg-query", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def _make_component(name: str, entry: dict[str, Any]) -> Component:
    """Expand the short `cpe` and `text` fields of an entry as in components.toml."""
    facts = {key: entry[key] for key in entry if key not in ("cpe", "file", "text")}
    if entry.get("cpe") and (version := entry.get("version", entry.get("version_min"))):
        facts["cpe"] = f"cpe:2.3:a:{entry['cpe']}:{version}:*:*:*:*:*:*:*"
    if "text" in entry:
        facts["notice"] = (notices.TEXTS / f"{entry['text']}.txt").read_text(encoding="utf-8")
    return cast("Component", facts | {"name": name})


def _read_texts(files: Iterable[Path]) -> str:
    texts = (file.read_bytes().decode(errors="replace") for file in sorted(files) if file.is_file())
    return "\n\n".join(dict.fromkeys(texts))
