"""Collects trimmed copies of torch, onnxruntime and numpy for the binary, package and image.

The packages come from the virtual environment, where `make torch` installs them.
`neuro.util.ml_runtime_loader` makes them importable. They need a copy of the standard library,
because the frozen program contains only the modules that it uses itself.
"""

from __future__ import annotations

import platform
import shutil
import subprocess
import sys
import sysconfig
from importlib.metadata import distribution, version
from pathlib import Path
from typing import Final

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "build"))

import notices  # noqa: E402

import build_cache  # noqa: E402  (build/ is not a package)

FOLDER = ROOT / "build" / "out" / "ml-bundle" / "learning"
PARTS: Final = {
    "inference": ("onnxruntime", "numpy", "protobuf", "flatbuffers"),
    "training": ("torch", "typing_extensions", "sympy", "mpmath"),
}
"""`torch.optim` imports `torch._dynamo`, which needs sympy and mpmath. torch loads its other
dependencies (networkx, Jinja2) only to compile models."""
PACKAGES: Final = tuple(name for names in PARTS.values() for name in names)
UNUSED: Final = (
    *("torch/test", "torch/include", "torch/share", "torch/lib/*.a"),
    *("torch/bin/[!t]*", "torch/bin/test_*"),
    *("onnxruntime/capi/libonnxruntime.so*", "onnxruntime/transformers", "onnxruntime/tools"),
    *("onnxruntime/quantization", "numpy/*/tests", "numpy/tests", "numpy/_core/include"),
    *("sympy/**/tests", "mpmath/tests"),
    *("library/test", "library/idlelib", "library/lib2to3", "library/ensurepip", "library/tkinter"),
    *("library/turtledemo", "library/site-packages", "library/config-*", "library/*/test*"),
    # These link libraries that are under the GPL.
    *("library/lib-dynload/readline.*", "library/lib-dynload/_*dbm.*"),
)
"""Excludes tests, headers, tools and a second copy of onnxruntime's engine. torch's Python files
are all kept, because `import torch` loads even modules such as `torch.testing`.
"""
STRIPPED: Final = ("torch/lib/*.so*", "onnxruntime/capi/*.so")
"""numpy is excluded, because `strip` breaks its linear algebra (pyinstaller/pyinstaller#9463)."""


def collect() -> Path:
    """Return the directory with the trimmed packages in the build cache, and link `FOLDER` to it.

    Raises:
        importlib.metadata.PackageNotFoundError: A package is not installed.
        notices.LicenseError: A package has no acceptable license.
    """
    recipe = (Path(__file__), Path(notices.__file__), *sorted(ROOT.glob("packaging/licenses/*")))
    versions = (sys.version, platform.machine(), *(version(name) for name in PACKAGES))
    inputs = [*map(Path.read_bytes, recipe), *map(str.encode, versions)]
    folder = build_cache.get_entry("ml-bundle", inputs, _copy_packages) / FOLDER.name
    FOLDER.parent.mkdir(parents=True, exist_ok=True)
    FOLDER.unlink(missing_ok=True)
    FOLDER.symlink_to(folder)
    return folder


def _copy_packages(entry: Path) -> None:
    print("bundle: collecting torch, onnxruntime and numpy", flush=True)
    folder = entry / FOLDER.name
    for part, names in PARTS.items():
        for name in names:
            for file in distribution(name).files or ():
                if ".." not in file.parts and "__pycache__" not in file.parts:
                    target = folder / part / "packages" / file
                    target.parent.mkdir(parents=True, exist_ok=True)
                    shutil.copy(str(file.locate()), target)
    shutil.copytree(
        sysconfig.get_path("stdlib"),
        folder / "inference" / "library",
        ignore=shutil.ignore_patterns("__pycache__", "site-packages", "test", "*.a"),
        symlinks=True,
    )
    for pattern in UNUSED:
        base = "*" if pattern.startswith("library") else "*/packages"
        for path in list(folder.glob(f"{base}/{pattern}")):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    for pattern in STRIPPED:
        for path in folder.glob(f"*/packages/{pattern}"):
            subprocess.run(["strip", "--strip-unneeded", path], check=True)
    described = (notices.describe_package(distribution(name)) for name in PACKAGES)
    (folder / notices.FILE_NAME).write_text(notices.render(described), encoding="utf-8")


if __name__ == "__main__":
    collect()
