# PyInstaller: the one-directory program. Run by packaging/freeze.py, which sets NEUROCACHE_FREEZE_SITE to the
# directory where the wheel is installed: an editable install freezes into a program that dies at start.

import os
from pathlib import Path

from PyInstaller.utils.hooks import collect_data_files, collect_submodules, copy_metadata

SITE = os.environ["NEUROCACHE_FREEZE_SITE"]

analysis = Analysis(
    [str(Path(SPECPATH) / "launcher.py")],
    pathex=[SITE],
    datas=[
        *collect_data_files("neuro", excludes=["**/*.pyi", "**/*.pxd"]),
        *copy_metadata("neurocache"),
        (str(Path(SITE).parent / "dataclass_methods"), "."),
    ],
    # Found by name only: the compiled modules through importlib, uvicorn's parts through its settings.
    hiddenimports=[
        *collect_submodules("neuro"),
        *collect_submodules("uvicorn"),
        "uvloop",
    ],
    excludes=[
        *("torch", "onnxruntime", "numpy", "tkinter", "IPython", "setuptools", "Cython", "ziglang"),
        *("readline", "_gdbm", "_dbm"),  # These link libraries that are under the GPL.
        *("pytest", "_pytest", "hypothesis", "mypy", "ast_serialize", "librt"),
    ],
    noarchive=False,
)

# PyInstaller's own preparations for modules that the program never asks of it: half of what `--help` takes.
UNUSED = ("pyi_rth_inspect", "pyi_rth_multiprocessing", "pyi_rth_pkgutil")

program = EXE(
    PYZ(analysis.pure),
    [script for script in analysis.scripts if script[0] not in UNUSED],
    exclude_binaries=True,
    name="neurocache",
    console=True,
    strip=False,
    upx=False,
)

COLLECT(program, analysis.binaries, analysis.datas, name="neurocache", strip=False, upx=False)
