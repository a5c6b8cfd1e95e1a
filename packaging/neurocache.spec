# PyInstaller spec for the one-directory build. packaging/freeze.py runs it and sets NEUROCACHE_FREEZE_SITE to the
# directory where the wheel is installed, because freezing an editable install produces a program that crashes at startup.

import ast
import os
import sys
from pathlib import Path

from PyInstaller.config import CONF
from PyInstaller.utils.hooks import collect_data_files, collect_submodules, copy_metadata

SITE = os.environ["NEUROCACHE_FREEZE_SITE"]

analysis = Analysis(
    [str(Path(SPECPATH) / "launcher.py")],
    pathex=[SITE],
    datas=[
        *collect_data_files("neuro", excludes=["**/*.pyi", "**/*.pxd", "THIRD_PARTY_NOTICES.txt"]),
        *collect_data_files("tldextract"),  # Some DNS providers read its list of suffixes.
        *copy_metadata("neurocache"),
    ],
    # Imported by name, so PyInstaller cannot see them: our compiled modules and subcommands, uvicorn's
    # protocols, shellingham's module for this platform, rich's Unicode width tables, and the DNS
    # providers and record types.
    hiddenimports=[
        *collect_submodules("neuro"),
        *collect_submodules("uvicorn"),
        *collect_submodules("rich._unicode_data"),
        *collect_submodules("lexicon._private.providers"),
        *collect_submodules("dns.rdtypes"),
        "shellingham.posix",
        "uvloop",
    ],
    excludes=[
        *("torch", "onnxruntime", "numpy", "tkinter", "setuptools"),
        *("readline", "_gdbm", "_dbm"),  # These link libraries that are under the GPL.
    ],
    noarchive=False,
)

# Docstrings stay in a node's memory. `-OO` would also remove assertions, the help of the commands and the API reference.
# Those of classes are kept, because settings and schemas use them.
UNDOCUMENTED = {*sys.stdlib_module_names, "neuro", "anyio", "click", "fastapi", "pydantic", "pydantic_core", "typer"}
DOCUMENTED = ("neuro.server.admin", "neuro.cli", "neuro.features.learning.train")

compiled = CONF["code_cache"][id(analysis.pure)]
for name, source, _ in analysis.pure:
    if name.partition(".")[0] in UNDOCUMENTED and not name.startswith(DOCUMENTED) and source.endswith(".py"):
        tree = ast.parse(Path(source).read_bytes())
        for node in ast.walk(tree):
            if isinstance(node, ast.Module | ast.FunctionDef | ast.AsyncFunctionDef) and ast.get_docstring(node):
                node.body = node.body[1:] or [ast.copy_location(ast.Pass(), node.body[0])]
        compiled[name] = compile(tree, source, "exec", dont_inherit=True)

# Drop PyInstaller's runtime hooks that the program does not need. They take half of the time of `--help`.
UNUSED = ("pyi_rth_inspect", "pyi_rth_multiprocessing", "pyi_rth_pkgutil")

program = EXE(
    PYZ(analysis.pure),
    [script for script in analysis.scripts if script[0] not in UNUSED],
    [("X no_debug_ranges", None, "OPTION")],  # Column numbers take memory, and tracebacks have no source to mark.
    exclude_binaries=True,
    name="neurocache",
    console=True,
    strip=False,
    upx=False,
)

COLLECT(program, analysis.binaries, analysis.datas, name="neurocache", strip=False, upx=False)
