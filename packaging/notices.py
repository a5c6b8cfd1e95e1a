"""Third-party notices: the license of everything that the frozen program contains.

The list is derived from the files that PyInstaller bundled. A file whose license is unknown, or is
the GPL without a linking exception, fails the build. Code that is compiled into the engine, the
launcher or the dashboard has no file of its own, and is added explicitly.
"""

from __future__ import annotations

import ast
import json
import os
import platform
import re
import subprocess
import sys
import sysconfig
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

ROOT: Final = Path(__file__).resolve().parent.parent
FILE_NAME: Final = "THIRD_PARTY_NOTICES.txt"
"""Next to the program, where `neurocache licenses` reads it."""
LICENSES_VARIABLE: Final = "NEUROCACHE_LICENSES"
"""A directory with license texts such as `libssl.txt`, for hosts without dpkg."""
SYSTEM_LICENSES: Final = {
    "libbz2": "bzip2-1.0.6",
    "libcrypt": "LGPL-2.1-or-later",
    "libgcc_s": "GPL-3.0-or-later WITH GCC-exception-3.1",
    "libgnutls": "LGPL-2.1-or-later",
    "liblzma": "0BSD",
    "libmpdec": "BSD-2-Clause",
    "libsqlite3": "blessing",
    "libstdc++": "GPL-3.0-or-later WITH GCC-exception-3.1",
    "libtasn1": "LGPL-2.1-or-later",
    "libz": "Zlib",
    **dict.fromkeys(("libcrypto", "libssl"), "Apache-2.0"),
    **dict.fromkeys(("libp11-kit", "libuuid", "libzstd"), "BSD-3-Clause"),
    **dict.fromkeys(("libexpat", "libffi", "libncursesw", "libtinfo"), "MIT"),
    # These also offer the GPL as an alternative.
    **dict.fromkeys(
        ("libgmp", "libhogweed", "libidn2", "libnettle", "libunistring"), "LGPL-3.0-or-later"
    ),
}
"""Reviewed shared libraries. Debian's copyright files also cover tools, so they cannot decide."""
_UNDECLARED_LICENSES: Final = {"requests-unixsocket": ["Apache-2.0"]}
"""Reviewed Python packages that ship a license text, but do not name it in their metadata."""
_HEADERS: Final = {
    "nghttp2": "nghttp2/nghttp2.h",
    "nghttp3": "nghttp3/nghttp3.h",
    "ngtcp2": "ngtcp2/ngtcp2.h",
}
_COMMON_LICENSES: Final = Path("/usr/share/common-licenses")
_LICENSE_FILE: Final = re.compile(r"LICEN[CS]E|COPYING|COPYRIGHT|NOTICE", re.IGNORECASE)
_GPL: Final = re.compile(r"\bA?GPL|GNU (Affero )?General Public")
_INTRODUCTION: Final = """\
NeuroCache is under the MIT license. This distribution also contains the third-party software
below, each under its own license.

Libraries under the LGPL are unmodified shared libraries in the directory `_internal`, where you can
replace them. For a Debian package, `apt-get source PACKAGE=VERSION` or https://snapshot.debian.org
provides the source code. For a Python package, https://pypi.org provides it.
"""


class LicenseError(Exception):
    """A bundled file has no known license, or one that the program cannot be shipped with."""


class Notice(NamedTuple):
    """One third-party component with the full text of its license."""

    name: str
    license: str
    text: str


def read_bundled_files(work: Path) -> set[Path]:
    """Return the source path of each file that PyInstaller bundled, from its work directory."""
    modules = ast.literal_eval((work / "PYZ-00.toc").read_text())[1]
    files = ast.literal_eval((work / "COLLECT-00.toc").read_text())[0]
    # Namespace packages and symbolic links have no absolute source path.
    return {Path(source) for _, source, _ in (*modules, *files) if source.startswith("/")}


def describe_files(files: Iterable[Path]) -> list[Notice]:
    """Return the notices of the Python packages and shared libraries that the files belong to.

    Raises:
        LicenseError: A file belongs to nothing with a known, acceptable license.
    """
    owners = {
        os.path.normpath(str(file.locate())): package
        for package in metadata.distributions()
        for file in package.files or ()
    }
    standard = [sysconfig.get_path("stdlib"), sysconfig.get_config_var("DESTSHARED")]
    packages, notices = set[str](), list[Notice]()
    for file in files:
        is_standard = any(map(file.is_relative_to, standard)) and "site-packages" not in file.parts
        if (package := owners.get(str(file))) is not None:
            packages.add(package.name)
        elif not is_standard and not file.name.startswith("libpython"):
            notices.append(describe_library(file))
    return notices + [describe_package(metadata.distribution(name)) for name in packages]


def describe_package(package: metadata.Distribution) -> Notice:
    """Return the notice of an installed Python package.

    Raises:
        LicenseError: It declares no license, ships no license text, or is under the GPL.
    """
    headers = package.metadata
    classifiers = [
        line.rpartition(" :: ")[2]
        for line in headers.get_all("Classifier") or ()
        if line.startswith("License ::")
    ]
    declared = headers.get_all("License-Expression") or classifiers or headers.get_all("License")
    declared = declared or _UNDECLARED_LICENSES.get(package.name)
    license_name, text = ", ".join(declared or ()).partition("\n")[0], _read_texts(package)
    if not license_name or not text:
        raise LicenseError(f"the Python package {package.name} has no license name or text")
    if _GPL.search(license_name):
        raise LicenseError(f"the Python package {package.name} is under the GPL: {license_name}")
    return Notice(f"{package.name} {package.version} (Python)", license_name, text)


def _read_texts(package: metadata.Distribution) -> str:
    texts = []
    for file in sorted(package.files or ()):
        if file.parent.name == "sboms":  # What a wheel links statically, such as Rust crates.
            texts.append(_list_components(json.loads(file.read_text())))
        elif _LICENSE_FILE.search(file.name) and file.suffix not in (".py", ".pyc", ".h"):
            texts.append(file.read_binary().decode(errors="replace"))
    return "\n\n".join(dict.fromkeys(texts))


def _list_components(sbom: dict[str, list[dict[str, object]]]) -> str:
    lines = (
        f"  {each['name']} {each.get('version', '')} {json.dumps(each.get('licenses', ''))}"
        for each in sbom.get("components", ())
    )
    return "\n".join(("Compiled into this package:", *lines))


def describe_library(file: Path) -> Notice:
    """Return the notice of a shared library of the build host.

    Raises:
        LicenseError: It has not been reviewed, or the host has no license text for it.
    """
    name = file.name.partition(".so")[0]
    if name not in SYSTEM_LICENSES:
        raise LicenseError(
            f"{file} has no known license\nExclude it in packaging/neurocache.spec, or review "
            "it and add it to SYSTEM_LICENSES in packaging/notices.py"
        )
    if directory := os.environ.get(LICENSES_VARIABLE):
        return Notice(file.name, SYSTEM_LICENSES[name], Path(directory, f"{name}.txt").read_text())
    try:
        package = _query_dpkg("--search", f"*/{file.resolve().name}").partition(": ")[0]
        version = _query_dpkg("--show", "--showformat=${Version}", package)
        package = package.partition(":")[0]
        text = Path("/usr/share/doc", package, "copyright").read_text()
    except (OSError, subprocess.CalledProcessError) as error:
        raise LicenseError(
            f"no license text for {file}: {error}\nPut it into DIR/{name}.txt and set "
            f"{LICENSES_VARIABLE}=DIR"
        ) from error
    return Notice(f"{file.name} (Debian package {package} {version})", SYSTEM_LICENSES[name], text)


def _query_dpkg(*arguments: str) -> str:
    command = ["dpkg-query", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def describe_compiled_code(include: Path) -> Iterator[Notice]:
    """Yield the notices of the interpreter and of code that is linked statically.

    Args:
        include: The directory with the headers of the libraries that the engine links.
    """
    python = Path(sysconfig.get_path("stdlib"), "LICENSE.txt").read_text()
    yield Notice(f"CPython {platform.python_version()}", "PSF-2.0", python)
    for name, header in _HEADERS.items():
        yield Notice(name, "MIT", (include / header).read_text().partition("*/")[0] + "*/")
    yield Notice("zlib", "Zlib", (include / "zlib.h").read_text().partition("*/")[0] + "*/")
    yield Notice("libbrotlienc", "MIT", _read_texts(metadata.distribution("brotli")))
    zig = metadata.distribution("ziglang")
    for name, path in (("Zig standard library", "LICENSE"), ("musl", "lib/libc/musl/COPYRIGHT")):
        yield Notice(name, "MIT", Path(str(zig.locate_file(f"ziglang/{path}"))).read_text())
    yield Notice(
        "PyInstaller bootloader",
        "GPL-2.0-or-later WITH Bootloader-exception",
        _read_texts(metadata.distribution("pyinstaller")),
    )
    # These come from Python packages that do not ship their license. The engine links zstd too.
    for name, license_name in (
        ("boringssl", "Apache-2.0"),
        ("libuv", "MIT"),
        ("libvips", "LGPL-3.0-or-later"),
        ("zstd", "BSD-3-Clause"),
    ):
        yield Notice(name, license_name, (ROOT / "packaging/licenses" / f"{name}.txt").read_text())


def describe_dashboard() -> Iterator[Notice]:
    """Yield the notices of the npm packages that the dashboard needs at run time.

    Raises:
        LicenseError: One has no license name or text, or is under the GPL.
    """
    web = ROOT / "web"
    for path, locked in json.loads((web / "package-lock.json").read_text())["packages"].items():
        if not path or locked.get("dev") or locked.get("devOptional"):
            continue
        files = [file for file in sorted((web / path).glob("*")) if _LICENSE_FILE.match(file.name)]
        if not files or _GPL.search(locked.get("license", "GPL")):
            raise LicenseError(f"web/{path} is not installed, or has no acceptable license")
        name = f"{path.rpartition('node_modules/')[2]} {locked['version']} (npm)"
        yield Notice(name, locked["license"], "\n".join(file.read_text() for file in files))


def render(notices: Iterable[Notice]) -> str:
    """Return the notices file: an index, each license, then the texts that these refer to."""
    ordered = sorted(set(notices), key=lambda notice: notice.name.lower())
    sections = [(f"{notice.name}: {notice.license}", notice.text) for notice in ordered]
    index = "".join(f"  {title}\n" for title, _ in sections)
    referenced = {
        name
        for notice in ordered
        for name in re.findall(r"common-licenses/([\w.-]*\w)", notice.text)
        if (_COMMON_LICENSES / name).is_file()
    }
    files = sorted(_COMMON_LICENSES / name for name in referenced)
    sections += [(f"Text of {file}, referred to above", file.read_text()) for file in files]
    rule = "=" * 100
    body = "".join(f"\n{rule}\n{title}\n{rule}\n\n{text.strip()}\n" for title, text in sections)
    return f"{_INTRODUCTION}\n{index}{body}"


def write_for_program(freeze: Path, include: Path) -> None:
    """Write the notices file into the frozen program below `freeze`.

    Raises:
        LicenseError: See `describe_files`.
    """
    files = read_bundled_files(freeze / "work" / "neurocache")
    foreign = (file for file in files if not file.is_relative_to(freeze))
    notices = (*describe_files(foreign), *describe_compiled_code(include), *describe_dashboard())
    (freeze / "neurocache" / FILE_NAME).write_text(render(notices), encoding="utf-8")


if __name__ == "__main__":
    sys.path.insert(0, str(ROOT / "build"))
    import protocol_libraries

    try:
        write_for_program(Path(sys.argv[1]), protocol_libraries.library_folder() / "include")
    except (LicenseError, OSError) as error:
        sys.exit(f"notices: {error}")
