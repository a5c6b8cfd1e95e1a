"""Installs Python packages from requirements.lock, and generates that file from pyproject.toml.

    python_packages.py install NAME...     install packages or groups, with their dependencies
    python_packages.py check               resolve the lock for every supported CPU
    python_packages.py constraints         print the versions, for `pip install --constraint`
    python_packages.py lock [OPTION...]    update the lock; the options go to `uv pip compile`

The groups are `runtime` and the extras of pyproject.toml. uv installs them, because it is several
times as fast as pip. It uses the sources that pip is configured with. The lock has pip's format,
because uv.lock and pylock.toml would tie each file to one package index.
"""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
import textwrap
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parent.parent
LOCK = ROOT / "requirements.lock"
PYPROJECT = ROOT / "pyproject.toml"
PYTHON_VERSION = (ROOT / ".python-version").read_text().strip()
MACHINES = ("x86_64", "aarch64")
MANYLINUX = "manylinux_2_28"


class Pin(NamedTuple):
    """An entry of the lock. `text` is the requirement with its hashes."""

    version: str
    text: str
    required_by: frozenset[str]


def parse_name(requirement: str) -> str:
    """Return the normalized package name (PEP 503) that a requirement starts with."""
    return re.sub(r"[-_.]+", "-", re.split(r"[^\w.-]", requirement)[0]).lower()


def read_groups() -> dict[str, list[str]]:
    """Return the direct requirements of each group."""
    project = tomllib.loads(PYPROJECT.read_text())["project"]
    return {"runtime": project["dependencies"], **project["optional-dependencies"]}


def read_lock() -> dict[str, Pin]:
    """Return all locked packages by name."""
    entries = re.finditer(
        r"^(\S+)==(\S+).*\n(?: +--hash.*\n)+(?: +# via (.*)\n)?", LOCK.read_text(), re.MULTILINE
    )
    return {
        each[1]: Pin(each[2], each[0], frozenset((each[3] or "").split(", "))) for each in entries
    }


def select(*names: str) -> dict[str, Pin]:
    """Return the pins of these packages or groups, and of everything that they require."""
    groups, pins = read_groups(), read_lock()
    wanted = {parse_name(each) for name in names for each in groups.get(name, [name])}
    if unknown := wanted - pins.keys():
        sys.exit(f"{LOCK.name} does not contain {', '.join(sorted(unknown))}\nRun `make lock`")
    while more := {name for name, pin in pins.items() if pin.required_by & wanted} - wanted:
        wanted |= more
    return {name: pins[name] for name in sorted(wanted)}


def join(pins: dict[str, Pin]) -> str:
    """Return a requirements file with these pins and their hashes."""
    return "".join(pin.text for pin in pins.values())


def install(pins: dict[str, Pin], *options: str, python: str | Path = sys.executable) -> None:
    """Install exactly these packages for `python`, and verify their hashes."""
    command = ["install", f"--python={python}", "--no-deps", "--require-hashes", *options]
    _run_uv([*command, f"--build-constraints={LOCK.name}", "--requirements=-"], join(pins))


def check_lock() -> None:
    """Check that the lock is complete and has wheels for each platform, without installing."""
    requirements = join(select("runtime", "dev"))
    command = ["install", "--dry-run", "--target=build/out/none", "--require-hashes"]
    # pyvips is published only as source, which is pure Python.
    command += [f"--python={sys.executable}", "--only-binary=:all:", "--no-binary=pyvips"]
    for machine in MACHINES:
        target = [f"--python-version={PYTHON_VERSION}", f"--python-platform={machine}-{MANYLINUX}"]
        _run_uv([*command, *target, "--requirements=-"], requirements)
        print(f"packages: {LOCK.name} resolves for Python {PYTHON_VERSION} on {machine}")


def format_constraints() -> list[str]:
    """Return NAME==VERSION for each package that a node loads."""
    return [f"{name}=={pin.version}" for name, pin in select("runtime").items()]


def update_lock(options: Iterable[str]) -> None:
    """Resolve pyproject.toml. Locked versions stay, unless the options ask for an upgrade."""
    command = [
        *("compile", PYPROJECT.name, "--all-extras", "--generate-hashes"),
        # For x86-64, torch would add 3 GB of CUDA libraries. See packaging/runtime.py.
        *(f"--python-version={PYTHON_VERSION}", f"--python-platform=aarch64-{MANYLINUX}"),
        *("--annotation-style=line", "--custom-compile-command=make lock"),
    ]
    _run_uv([*command, f"--output-file={LOCK.name}", *options], "")
    pins = " ".join(f'"{each}",' for each in format_constraints())
    block = textwrap.indent(textwrap.fill(pins, 96, break_on_hyphens=False), "    ")
    pattern = r"(?<=\nconstraint-dependencies = \[)[^]]*"
    PYPROJECT.write_text(re.sub(pattern, f"\n{block}\n", PYPROJECT.read_text()))


def _run_uv(arguments: list[str], requirements: str) -> None:
    uv = Path(sys.executable).with_name("uv")
    if not uv.exists():
        pip = [sys.executable, "-m", "pip", "install", "-qq", "--no-compile", "-r", "/dev/stdin"]
        subprocess.run(pip, input=join(select("uv")), text=True, check=True)
    # Without --no-config, the constraints for `uv sync` would prevent upgrades.
    command = [str(uv), "pip", *arguments, "--quiet", "--no-config", "--system-certs"]
    options, environment = _translate_pip_configuration()
    command += options
    if arguments[0] == "compile":
        # An extra index may have only some files of a version, whose other hashes would be lost.
        environment.pop("UV_EXTRA_INDEX_URL", None)
    subprocess.run(command, input=requirements, text=True, cwd=ROOT, env=environment, check=True)


def _translate_pip_configuration() -> tuple[list[str], dict[str, str]]:
    """Return the options and the environment with which uv uses pip's mirror, proxy and CAs."""
    listed = subprocess.check_output([sys.executable, "-m", "pip", "config", "list"], text=True)
    pip = {
        key.upper().replace("-", "_"): ast.literal_eval(value)
        for section in ("global", "install", ":env:")
        for key, value in re.findall(rf"^{section}\.([\w-]+)=(.*)", listed, re.MULTILINE)
    }
    variables = {
        "INDEX_URL": "UV_INDEX_URL",
        "EXTRA_INDEX_URL": "UV_EXTRA_INDEX_URL",
        "TRUSTED_HOST": "UV_INSECURE_HOST",
        "CERT": "SSL_CERT_FILE",
        "CLIENT_CERT": "SSL_CLIENT_CERT",
        "PROXY": "ALL_PROXY",
    }
    environment = {
        name: " ".join(pip[key].split()) for key, name in variables.items() if key in pip
    }
    links = [
        each for each in pip.get("FIND_LINKS", "").split() if ":" in each or Path(each).exists()
    ]
    # Like pip, search all indexes. The hashes prevent one from substituting a package.
    options = ["--index-strategy=unsafe-best-match", *(f"--find-links={each}" for each in links)]
    if pip.get("NO_INDEX", "").lower() in ("1", "true", "yes", "on"):
        options.append("--no-index")
    # pyvips would otherwise link the libvips of the host, instead of using pyvips-binary.
    environment["PKG_CONFIG"] = "false"
    return options, {"UV_HTTP_TIMEOUT": "180"} | environment | os.environ


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["install", *names]:
                install(select(*names))
            case ["check"]:
                check_lock()
            case ["constraints"]:
                print(*format_constraints(), sep="\n")
            case ["lock", *options]:
                update_lock(options)
            case _:
                sys.exit(__doc__)
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
