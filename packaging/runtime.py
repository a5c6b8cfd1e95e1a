"""The environment that the program is frozen from: an interpreter and the runtime packages.

micromamba installs conda-forge's CPython and its libraries from runtime.lock, so that the program
contains nothing from the build host. Without micromamba, the host's Python is used instead.

    runtime.py lock       update runtime.lock to the newest builds
    runtime.py require    fail unless the locked interpreter can be installed
"""

from __future__ import annotations

import itertools
import json
import os
import platform
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
import venv
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "build"))

import elf_files  # noqa: E402

import build_cache  # noqa: E402  (build/ is not a package)
import python_packages  # noqa: E402

LOCK = ROOT / "packaging" / "runtime.lock"
VERSIONS = [version.rpartition(".")[0] for version in python_packages.PYTHON_VERSIONS]
"""A host with one of these versions freezes the same one, which its tests have run on. It also
reuses its compiled extensions and its torch wheel. Other hosts freeze the first."""
PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
PREFIX = "/usr/lib/neurocache"
"""The prefix that is written into the libraries. OpenSSL loads its configuration and modules from
below it, so it must belong to root on every host, unlike the path of the build cache."""
NOT_PORTABLE = (
    "micromamba is not installed, so the program gets this host's Python and libraries and is not "
    "portable\nInstall micromamba to build from packaging/runtime.lock"
)


class Runtime(NamedTuple):
    """An environment in the build cache. Its directory's name is a digest of its contents."""

    directory: Path
    is_locked: bool

    @property
    def python(self) -> Path:
        """The interpreter."""
        return self.directory / "python" / "bin" / "python"

    def evaluate(self, expression: str) -> str:
        """Return the value that an expression with `sys` or `sysconfig` has in the interpreter."""
        code = f"import sys, sysconfig; print({expression})"
        return subprocess.check_output([self.python, "-I", "-c", code], text=True).strip()

    def install(self, pins: dict[str, python_packages.Pin], *options: str) -> None:
        """Install packages from wheels for the oldest supported glibc."""
        target = f"--python-platform={platform.machine()}-{python_packages.MANYLINUX}"
        python_packages.install(pins, target, "--link-mode=copy", *options, python=self.python)


def get_runtime() -> Runtime:
    """Return the environment, and create it first if the build cache does not have it."""
    is_locked = shutil.which("micromamba") is not None
    interpreter = read_lock() if is_locked else [sys.base_prefix, sys.version]
    packages, freezer = python_packages.select("runtime"), python_packages.select("pyinstaller")

    def fill(directory: Path) -> None:
        print("freeze: installing the runtime environment", flush=True)
        if is_locked:
            _install_interpreter(directory / "python", interpreter)
        else:
            venv.create(directory / "python", symlinks=True)
        Runtime(directory, is_locked).install(packages)
        Runtime(directory, is_locked).install(freezer, f"--target={directory / 'freezer'}")

    inputs = [Path(__file__).read_text(), *interpreter, python_packages.join(packages | freezer)]
    return Runtime(build_cache.get_entry("runtime", map(str.encode, inputs), fill), is_locked)


def read_lock() -> list[str]:
    """Return the conda match specifications for this host, each with its hash."""
    versions: dict[str, list[str]] = tomllib.loads(LOCK.read_text())[platform.machine()]
    return versions.get(sysconfig.get_python_version(), versions[VERSIONS[0]])


def update_lock() -> None:
    """Resolve each Python version for each CPU architecture, and write runtime.lock."""
    text = "# conda-forge's CPython and libraries. `make lock-runtime` generates this file.\n"
    with tempfile.TemporaryDirectory() as root:
        for machine, version in itertools.product(PLATFORMS, VERSIONS):
            options = ("--dry-run", "--json", "--name=lock", f"--platform={PLATFORMS[machine]}")
            # manylinux wheels expect the system to provide libstdc++.
            plan = json.loads(_create(root, *options, f"python={version}", "libstdcxx"))
            line = '    "{name}=={version}={build}[sha256={sha256}]",\n'
            # micromamba adds pip and its dependencies, but Python packages have their own lock.
            records = (each for each in plan["actions"]["LINK"] if each.get("noarch") != "python")
            lines = sorted(map(line.format_map, records))
            text += f'\n{machine}."{version}" = [\n{"".join(lines)}]\n'
    LOCK.write_text(text)


def _install_interpreter(prefix: Path, specifications: list[str]) -> None:
    with tempfile.TemporaryDirectory(dir=prefix.parent) as root:
        options = (f"--prefix={prefix}", f"--relocate-prefix={PREFIX}", "--no-deps", "--quiet")
        _create(root, *options, *specifications)
        # The license texts stay in the package cache, which is about to be deleted.
        for file in prefix.glob("conda-meta/*.json"):
            record = json.loads(file.read_bytes())
            if (texts := Path(record["extracted_package_dir"], "info/licenses")).is_dir():
                shutil.copytree(texts, prefix / "licenses" / record["name"])


def _create(root: str, *arguments: str) -> bytes:
    command = ["micromamba", "create", "--yes", f"--root-prefix={root}", *arguments]
    command += ["--override-channels", "--channel=conda-forge"]
    settings = {"CONDA_OVERRIDE_GLIBC": f"2.{elf_files.GLIBC_MINOR}"}
    result = subprocess.run(command, env=os.environ | settings, stdout=subprocess.PIPE, check=False)
    if result.returncode:
        sys.exit(
            f"{result.stdout.decode()}runtime: micromamba cannot get the packages of {LOCK.name}\n"
            "Check its access to conda-forge, or remove it from PATH to use this host's Python"
        )
    return result.stdout


if __name__ == "__main__":
    if sys.argv[1:] not in (["lock"], ["require"]):
        sys.exit(__doc__)
    if shutil.which("micromamba") is None:
        sys.exit("runtime: micromamba is not installed\nReleases and `make lock-runtime` need it")
    if sys.argv[1] == "lock":
        update_lock()
