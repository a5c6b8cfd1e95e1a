"""The environment that the program is frozen from: an interpreter and the runtime packages.

micromamba installs conda-forge's CPython and its libraries from runtime.lock, so that the program
contains nothing from the build host. Without micromamba, the host's Python is used instead.

On x86-64, torch comes from conda-forge too. Its wheel on PyPI needs 3 GB of CUDA libraries, and
most mirrors lack PyTorch's own index. For AArch64, PyPI has the CPU build of the same version.

    runtime.py torch      install the CPU build of torch into the present environment
    runtime.py lock       update runtime.lock to the newest builds
    runtime.py require    fail unless the locked interpreter can be installed
"""

from __future__ import annotations

import json
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import tomllib
import venv
from pathlib import Path
from typing import Literal, NamedTuple

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "build"))

import elf_files  # noqa: E402

import build_cache  # noqa: E402  (build/ is not a package)
import python_packages  # noqa: E402

LOCK = ROOT / "packaging" / "runtime.lock"
PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
TORCH_MACHINE = "x86_64"
TORCH_PACKAGES = (
    *("pytorch", "libtorch", "libabseil", "libprotobuf", "libuv", "sleef"),
    *("llvm-openmp", "_openmp_mutex", "libgcc"),
    *("libopenblas", "libblas", "libcblas", "liblapack", "libgfortran5"),
)
"""The conda packages with torch and its native libraries. requirements.lock has the Python ones."""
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
    interpreter = read_lock("python") if is_locked else [sys.base_prefix, sys.version]
    packages, freezer = python_packages.select("runtime"), python_packages.select("pyinstaller")

    def fill(directory: Path) -> None:
        print("freeze: installing the runtime environment", flush=True)
        if is_locked:
            install_conda_packages(directory / "python", interpreter)
        else:
            venv.create(directory / "python", symlinks=True)
        Runtime(directory, is_locked).install(packages)
        Runtime(directory, is_locked).install(freezer, f"--target={directory / 'freezer'}")

    inputs = [Path(__file__).read_text(), *interpreter, python_packages.join(packages | freezer)]
    return Runtime(build_cache.get_entry("runtime", map(str.encode, inputs), fill), is_locked)


def read_lock(part: Literal["python", "torch"]) -> list[str]:
    """Return the conda match specifications for this host's CPU, each with its hash."""
    parts: dict[str, list[str]] = tomllib.loads(LOCK.read_text())[platform.machine()]
    return parts.get(part, [])


def install_torch() -> None:
    """Install the CPU build of torch and its dependencies for the running interpreter."""
    pins, prefix = python_packages.select("train"), Path(sys.prefix)
    if specifications := read_lock("torch"):
        del pins["torch"]
        if not (prefix / "conda-meta").is_dir():
            sys.exit(
                "runtime: the CPU build of torch needs the locked Python\n"
                f"Install micromamba, delete {prefix}, and run `make` again"
            )
        installed = {
            _format_specification(json.loads(file.read_bytes()))
            for file in prefix.glob("conda-meta/*.json")
        }
        if not installed.issuperset(specifications):
            with tempfile.TemporaryDirectory() as root:
                _run_micromamba("install", root, f"--prefix={prefix}", "--no-deps", *specifications)
        # ONNX Runtime searches its own directory, and then the host's. If it loaded the host's
        # older libstdc++, a later import of torch would fail in that process.
        for directory in prefix.glob("lib/python3.*/site-packages/onnxruntime/capi"):
            if not (link := directory / "libstdc++.so.6").is_symlink():
                link.symlink_to(os.path.relpath(prefix / "lib" / link.name, directory))
    python_packages.install(pins)


def update_lock() -> None:
    """Resolve the packages for each CPU architecture, and write runtime.lock."""
    text = "# conda-forge's CPython and torch. `make lock-runtime` generates this file.\n"
    # manylinux wheels expect the system to provide libstdc++.
    wanted = [f"python={python_packages.PYTHON_VERSION}", "libstdcxx"]
    (torch,) = python_packages.read_groups()["train"]
    for machine in PLATFORMS:
        records = _resolve(machine, wanted)
        parts = {"python": [*records]}
        if machine == TORCH_MACHINE:  # Both parts must agree on the libraries that they share.
            records = _resolve(machine, [*wanted, f"py{torch}=cpu_generic*"])
            parts["torch"] = [*TORCH_PACKAGES]
        for part, names in parts.items():
            found = (records[name] for name in names if name in records)
            lines = sorted(f'    "{_format_specification(each)}",\n' for each in found)
            text += f"\n{machine}.{part} = [\n{''.join(lines)}]\n"
    LOCK.write_text(text)


def _resolve(machine: str, specifications: list[str]) -> dict[str, dict[str, str]]:
    """Return the records by name. pip is omitted, because Python packages have their own lock."""
    options = ("--dry-run", "--json", "--name=lock", f"--platform={PLATFORMS[machine]}")
    with tempfile.TemporaryDirectory() as root:
        plan = json.loads(_run_micromamba("create", root, *options, *specifications))
    records = (each for each in plan["actions"]["LINK"] if each.get("noarch") != "python")
    return {each["name"]: each for each in records}


def _format_specification(record: dict[str, str]) -> str:
    return "{name}=={version}={build}[sha256={sha256}]".format_map(record)


def install_conda_packages(prefix: Path, specifications: list[str]) -> None:
    """Install exactly these packages into a new directory, with their license texts."""
    with tempfile.TemporaryDirectory(dir=prefix.parent) as root:
        options = (f"--prefix={prefix}", f"--relocate-prefix={PREFIX}", "--no-deps", "--quiet")
        _run_micromamba("create", root, *options, *specifications)
        # The license texts stay in the package cache, which is about to be deleted.
        for file in prefix.glob("conda-meta/*.json"):
            record = json.loads(file.read_bytes())
            if (texts := Path(record["extracted_package_dir"], "info/licenses")).is_dir():
                shutil.copytree(texts, prefix / "licenses" / record["name"])


def _run_micromamba(action: str, root: str, *arguments: str) -> bytes:
    command = ["micromamba", action, "--yes", f"--root-prefix={root}", *arguments]
    command += ["--override-channels", "--channel=conda-forge"]
    settings = {"CONDA_OVERRIDE_GLIBC": f"2.{elf_files.GLIBC_MINOR}"}
    result = subprocess.run(command, env=os.environ | settings, stdout=subprocess.PIPE, check=False)
    if result.returncode:
        sys.exit(
            f"{result.stdout.decode()}runtime: micromamba cannot get the packages of {LOCK.name}\n"
            "Check its access to conda-forge"
        )
    return result.stdout


if __name__ == "__main__":
    if sys.argv[1:] not in (["lock"], ["require"], ["torch"]):
        sys.exit(__doc__)
    if sys.argv[1] == "torch":
        install_torch()
    elif shutil.which("micromamba") is None:
        sys.exit("runtime: micromamba is not installed\nReleases and `make lock-runtime` need it")
    elif sys.argv[1] == "lock":
        update_lock()
