"""Imports follow the layering, and third-party packages are imported only where allowed.

import-linter checks the layer order in pyproject.toml. These tests cover what it cannot express.
"""

from __future__ import annotations

import ast
import functools
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from pathlib import Path

import pytest

from tests.support.programs import environment_program
from tests.support.repository import ROOT, name_of, sources

NEURO = ROOT / "neuro"
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())

ADMIN_API = {
    "server/admin",
    "edge/api",
    *(str(file.relative_to(NEURO)) for file in NEURO.glob("features/*/*routes.py")),
}

ALLOWED_IMPORTERS = {
    "neuro._core": {"native.py", "framing.py"},
    "dns": {"cli/local/dns_delegation.py", "features/tls/dns_challenge_worker.py"},
    "fastapi": ADMIN_API,
    "lexicon": {"features/tls/dns_challenge_worker.py"},
    "onnx": {"features/learning/gpt/pretraining.py"},
    "onnxruntime": set(),
    "prometheus_client": {"telemetry/metrics.py"},
    "pydantic": ADMIN_API,
    "pydantic_core": {"server/admin", "edge/api"},
    "pyvips": {"features/images/worker.py"},
    "rich": {"cli"},
    "starlette": {"server/admin", "edge/api", "edge/files/responses.py", "edge/files/versions.py"},
    "torch": {
        "features/learning/eviction/training.py",
        "features/learning/gpt",
        "features/learning/ppo/ppo.py",
        "features/learning/train",
    },
    "uvicorn": {"edge/files/worker.py", "server"},
    "uvloop": {"server", "cli", "testbed"},
}
"""For each package, the only modules in neuro/ that may import it."""

PUBLIC_PACKAGES = {
    "dns-lexicon": "lexicon",
    "dnspython": "dns",
    "prometheus-client": "prometheus_client",
    "pyvips-binary": "pyvips",
}
"""Name on PyPI, where it differs from the name in an import statement."""

HEAVY = (
    "torch",
    "onnxruntime",
    "numpy",
    "aioquic",
    "uvloop",
    "fastapi",
    "pydantic",
    "starlette",
    "uvicorn",
    "neuro._core",
)
"""Modules that the CLI must not import unless it starts a node."""

pytestmark = pytest.mark.slow


def imports_of(file: Path) -> set[str]:
    """Absolute names that a module imports, type-only imports left out."""
    names: set[str] = set()
    tree = ast.parse(file.read_text())
    skipped = {
        id(inner)
        for node in ast.walk(tree)
        if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test)
        for statement in node.body
        for inner in ast.walk(statement)
    }
    for node in ast.walk(tree):
        if id(node) in skipped:
            continue
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
    return names


def is_within(name: str, package: str) -> bool:
    return name == package or name.startswith(f"{package}.")


@functools.cache
def find_product_imports() -> dict[Path, set[str]]:
    return {file: imports_of(file) for file in sources(".py") if file.is_relative_to(NEURO)}


def test_layer_contracts_hold() -> None:
    result = subprocess.run(
        [environment_program("lint-imports"), "--no-cache"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_every_module_has_a_layer() -> None:
    contract = PROJECT["tool"]["importlinter"]["contracts"][0]
    layered = set(re.findall(r"\w+", " ".join(contract["layers"])))
    present = {
        file.relative_to(NEURO).parts[0].removesuffix(".py") for file in find_product_imports()
    }
    assert present - {"__init__"} <= layered


def test_packages_are_imported_only_where_allowed() -> None:
    strays = []
    for file, names in find_product_imports().items():
        place = str(file.relative_to(NEURO))
        for package, slots in ALLOWED_IMPORTERS.items():
            allowed = any(Path(place).is_relative_to(slot) for slot in slots)
            if not allowed and any(is_within(name, package) for name in names):
                strays.append(f"{name_of(file)} imports {package}")
    assert not strays


def test_dependencies_are_declared_and_used() -> None:
    declared = {"onnx"}  # `make models` installs it for itself.
    optional = PROJECT["project"]["optional-dependencies"]["train"]
    for requirement in (*PROJECT["project"]["dependencies"], *optional):
        name = re.split(r"[<>=!~\[; ]", requirement)[0]
        declared.add(PUBLIC_PACKAGES.get(name, name))
    used = defaultdict(
        set, onnxruntime={"neuro/features/learning/gpt/onnx_runtime.py"}
    )  # As a C library.
    for file, names in find_product_imports().items():
        for name in names:
            top = name.split(".")[0]
            if top not in sys.stdlib_module_names and top != "neuro":
                used[top].add(name_of(file))
    assert set(used) - declared == set(), "imported, but not a dependency"
    assert declared - set(used) == set(), "a dependency that nothing imports"


def narrows_a_type(test: ast.expr) -> bool:
    """Whether an assert only narrows a type for the type checker."""
    text = ast.unparse(test)
    return text.startswith("isinstance(") or text.endswith(" is not None")


def test_product_code_asserts_only_what_types_cannot_say() -> None:
    """`python -O` removes assert statements; invariants are for checks.check(), which stays."""
    found = [
        f"{name_of(file)}:{node.lineno}"
        for file in find_product_imports()
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Assert) and not narrows_a_type(node.test)
    ]
    assert not found


def test_command_line_starts_light() -> None:
    code = f"""
import sys
import neuro.cli.main
heavy = [name for name in {HEAVY!r} if name in sys.modules]
sys.exit(f"loaded: {{heavy}}" if heavy else 0)
"""
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr


def test_features_start_without_loading_their_routes() -> None:
    code = (
        "import sys, neuro.server.admin.server, neuro.server.lifecycle\n"
        "assert not {'fastapi', 'pydantic'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
