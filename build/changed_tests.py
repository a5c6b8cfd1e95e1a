"""Selects the tests for `make test-changed`: those of every area that differs from a revision.

Usage: `python build/changed_tests.py [REVISION]`. It prints one path for pytest per line, and `zig`
if the Zig tests must run too. The default revision is the upstream branch, or else `HEAD`.
Uncommitted and untracked files count as changes.

The selection is an estimate that saves time during development. Only the gate runs everything.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable

ROOT = Path(__file__).resolve().parent.parent
ZIG_TESTS = "zig"
ALWAYS = "tests/lint"

_DATA_PLANE = "abi engine edge features/images features/objects features/purge"

AREAS = {
    "_core": f"{_DATA_PLANE} kvstore/framing kvstore/log raft",
    "bench": "bench",
    "build": "distribution",
    "build/generators": "cli config features/explain server/admin telemetry",
    "requirements.lock": "distribution",
    "neuro": "server",
    "neuro/abi": _DATA_PLANE,
    "neuro/cli": "cli testbed",
    "neuro/cluster": "cluster edge/peers features/dns features/rollout",
    "neuro/config": "config cli",
    "neuro/edge": f"{_DATA_PLANE} server",
    "neuro/edge/api": "server/admin",
    "neuro/edge/files": "edge/files",
    "neuro/edge/origins": "edge/origins",
    "neuro/edge/parsing": (
        "edge/parsing features/advice features/freshness features/learning/prefetch"
    ),
    "neuro/edge/peers": "edge/peers",
    "neuro/edge/sites": "edge/sites edge/access applications",
    "neuro/engine": _DATA_PLANE,
    "neuro/features": "features",
    "neuro/features/advice": "features/advice",
    "neuro/features/dns": "features/dns",
    "neuro/features/explain": "features/explain",
    "neuro/features/freshness": "features/freshness features/learning",
    "neuro/features/images": "features/images",
    "neuro/features/learning": "features/learning",
    "neuro/features/objects": "features/objects edge/peers",
    "neuro/features/purge": "features/purge edge/peers",
    "neuro/features/rollout": "features/rollout",
    "neuro/features/tls": "features/tls",
    "neuro/kvstore": "kvstore raft cluster/backends cluster/compatibility",
    "neuro/raft": "raft kvstore/sim",
    "neuro/server": "server",
    "neuro/server/admin": "server/admin web",
    "neuro/telemetry": "telemetry server/admin",
    "neuro/testbed": "testbed",
    "neuro/util": "util server features/images edge/parsing",
    "packaging": "distribution",
    "pyproject.toml": "distribution",
    "setup.py": "distribution",
    "web": "web",
    "zig": _DATA_PLANE,
    "zig/launcher": "distribution",
    "zig/src/tls": "engine/protocols edge/origins features/tls",
}
"""The directories below tests/ that cover each source path. The longest match applies."""


def list_changes(revision: str | None) -> list[str]:
    """Return the files that differ from the last common commit with `revision`.

    Raises:
        subprocess.CalledProcessError: git does not know the revision, and has printed the reason.
    """

    def git(*arguments: str) -> list[str]:
        return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).splitlines()

    if revision is None:
        branch = git("rev-parse", "--symbolic-full-name", "HEAD")
        revision = "".join(git("for-each-ref", "--format=%(upstream)", *branch)) or "HEAD"
    changed = git("diff", "--name-only", "--no-renames", "--merge-base", revision, "--")
    return changed + git("ls-files", "--others", "--exclude-standard")


def select_tests(changes: Iterable[str]) -> list[str]:
    """Return the tests of the changed files' areas, and the tests that import a changed module."""
    files = [Path(name) for name in changes]
    selected = {Path(ALWAYS)}
    for file in files:
        area = next((each for each in map(str, (file, *file.parents)) if each in AREAS), "")
        selected.update(Path("tests", name) for name in AREAS.get(area, "").split())
        if file.parts[0] == "zig":
            selected.add(Path(ZIG_TESTS))
        elif file.parts[0] == "tests" and file.suffix not in (".py", ".md"):
            selected.add(file.parent)
    for file in _add_importers(files):
        if file.parts[0] == "tests" and file.name == "conftest.py":
            selected.add(file.parent)
        elif file.parts[0] == "tests" and file.match("test_*.py"):
            selected.add(file)
    existing = {path for path in selected if (ROOT / path).exists()}
    return sorted(str(path) for path in existing if existing.isdisjoint(path.parents))


def _add_importers(files: list[Path]) -> set[Path]:
    """Add the modules in tests/ that import one of `files`, or a test helper that is affected."""
    imports = {file.relative_to(ROOT): _read_imports(file) for file in ROOT.glob("tests/**/*.py")}
    found, pending = set(files), list(files)
    while pending:
        file = pending.pop()
        module = ".".join(file.with_suffix("").parts)
        importers = {each for each, modules in imports.items() if module in modules} - found
        if file.parts[0] == "tests":
            pending += importers
        else:  # A shared fixture imports much of the product, and would select every test.
            importers = {each for each in importers if each.match("test_*.py")}
        found |= importers
    return found


def _read_imports(file: Path) -> set[str]:
    modules = set()
    for package, names in re.findall(r"from (\S+) import (\([^)]*\)|.*)", file.read_text()):
        modules |= {package, *(f"{package}.{name}" for name in re.findall(r"\w+", names))}
    return modules


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("revision", nargs="?")
    try:
        print(*select_tests(list_changes(parser.parse_args().revision)), sep="\n")
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
