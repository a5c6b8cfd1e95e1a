"""Third-party components, and the notices file that lists them with their license texts.

The wheel's notices cover what it links and bundles. packaging/inventory.py adds the rest of the
frozen program.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NotRequired, TypedDict

ROOT: Final = Path(__file__).resolve().parent.parent
TEXTS: Final = ROOT / "packaging" / "licenses"
FILE_NAME: Final = "THIRD_PARTY_NOTICES.txt"
"""Next to the frozen program and in the wheel's package, where `neurocache licenses` reads it."""
LICENSE_FILE: Final = re.compile(r"LICEN[CS]E|COPYING|COPYRIGHT|NOTICE", re.IGNORECASE)
_ECOSYSTEMS: Final = {"pypi": "Python", "npm": "npm", "conda": "conda-forge", "deb": "Debian"}
_INTRODUCTION: Final = """\
NeuroCache is under the MIT license. This distribution also contains the third-party software
below, each under its own license. An indented component is part of the one above it.

Libraries under the LGPL are unmodified shared libraries, which you can replace. The package
repository that is named after a component's version provides its source code.
"""


class Patch(TypedDict):
    """A change that the build applies to a component: a file name and its unified diff."""

    name: str
    diff: str


class Component(TypedDict):
    """Third-party software in a distribution.

    Attributes:
        notice: The license text. A nested component may rely on the text of its parent.
        version_min: A lower bound, if the exact version is unknown.
        origin: Where it came from. Any value other than `pinned` means that no lock describes it.
        sha256: The hash of the archive that it was built or installed from.
    """

    name: str
    license: str
    notice: NotRequired[str]
    version: NotRequired[str]
    version_min: NotRequired[str]
    origin: NotRequired[str]
    archive: NotRequired[str]
    sha256: NotRequired[str]
    url: NotRequired[str]
    purl: NotRequired[str]
    cpe: NotRequired[str]
    patches: NotRequired[list[Patch]]
    components: NotRequired[list[Component]]


def describe_wheel(package: Path) -> list[Component]:
    """Return the engine's libraries and the dashboard's packages, from a built package `neuro`."""
    files = (package / "_core/libraries.json", package / "server/admin/static/packages.json")
    return [component for file in files for component in json.loads(file.read_bytes())]


def walk(components: Iterable[Component], depth: int = 0) -> Iterator[tuple[Component, int]]:
    """Yield each component with its nesting depth, by name, and followed by those in it."""
    for component in sorted(components, key=lambda each: each["name"].lower()):
        yield component, depth
        yield from walk(component.get("components", ()), depth + 1)


def write(components: Iterable[Component], directory: Path) -> None:
    """Write the notices file: an index, each license, then the texts that these refer to."""
    index, sections = "", {}
    for component, depth in walk(components):
        ecosystem = _ECOSYSTEMS.get(component.get("purl", "").removeprefix("pkg:").split("/")[0])
        words = (component["name"], component.get("version"), ecosystem and f"({ecosystem})")
        title = f"{' '.join(filter(None, words))}: {component['license']}"
        index += f"{'  ' * (depth + 1)}{title}\n"
        if text := component.get("notice"):
            sections[title] = text
    referenced = re.findall(r"/usr/share/common-licenses/[\w.-]*\w", "\n".join(sections.values()))
    for path in map(Path, sorted(set(referenced))):
        if file := next(filter(Path.is_file, (TEXTS / f"{path.name}.txt", path)), None):
            sections[f"Text of {path}, referred to above"] = file.read_text(encoding="utf-8")
    rule = "=" * 100
    body = (f"\n{rule}\n{title}\n{rule}\n\n{text.strip()}\n" for title, text in sections.items())
    (directory / FILE_NAME).write_text(f"{_INTRODUCTION}\n{index}{''.join(body)}", encoding="utf-8")
