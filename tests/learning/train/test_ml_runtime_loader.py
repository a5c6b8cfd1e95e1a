"""Tests that ML packages next to the frozen binary are importable, even if partly bundled."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

FROZEN = """
import sys, types
sys.frozen, sys.executable = True, sys.argv[1]
part = types.ModuleType("part")  # frozen with none of its modules
part.__path__ = []
sys.modules["part"] = part
from neuro.util.ml_runtime_loader import enable_ml_packages
print(enable_ml_packages())
import part.rest, learned.nn
print(part.rest.name, learned.nn.name)
"""


def test_modules_beside_the_program_are_found(tmp_path: Path) -> None:
    for file in ("packages/learned/__init__.py", "packages/learned/nn.py", "library/part/rest.py"):
        path = tmp_path / "learning" / file
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("name = __name__")
    words = [sys.executable, "-c", FROZEN, str(tmp_path / "neurocache")]
    done = subprocess.run(words, capture_output=True, text=True, check=True)
    assert done.stdout == "True\npart.rest learned.nn\n"


def test_an_installation_by_pip_is_left_alone() -> None:
    from neuro.util.ml_runtime_loader import enable_ml_packages

    before = list(sys.meta_path)
    assert not enable_ml_packages()
    assert sys.meta_path == before
