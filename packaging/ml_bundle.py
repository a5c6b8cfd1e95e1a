"""Collects trimmed copies of torch, onnxruntime and numpy for the binary, package and image.

The packages come from requirements.lock, for the interpreter that runtime.py provides.
`neuro.util.ml_runtime_loader` loads them. Those for training need a copy of the standard library,
because the frozen program contains only the modules that it uses itself.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "build"))

import elf_files  # noqa: E402
import freeze  # noqa: E402
import inventory  # noqa: E402
from runtime import Runtime, get_runtime  # noqa: E402

import build_cache  # noqa: E402  (build/ is not a package)
import notices  # noqa: E402
import python_packages  # noqa: E402

FOLDER = ROOT / "build" / "out" / "ml-bundle" / "learning"
PARTS: Final = {
    "inference": ("onnxruntime",),
    "training": ("torch", "numpy", "typing-extensions", "sympy", "mpmath"),
}
"""`torch.optim` imports `torch._dynamo`, which needs sympy and mpmath. torch loads its other
dependencies (networkx, Jinja2) only to compile models."""
PACKAGES: Final = tuple(name for names in PARTS.values() for name in names)
UNUSED: Final = (
    *("torch/test", "torch/include", "torch/share", "torch/lib/*.a"),
    *("torch/bin/[!t]*", "torch/bin/test_*"),
    *("onnxruntime/capi/*pybind11*", "onnxruntime/transformers", "onnxruntime/tools"),
    *("onnxruntime/quantization", "numpy/*/tests", "numpy/tests", "numpy/_core/include"),
    *("sympy/**/tests", "mpmath/tests", "bin", "share", ".lock"),
    *("library/test", "library/idlelib", "library/lib2to3", "library/ensurepip", "library/tkinter"),
    *("library/turtledemo", "library/site-packages", "library/config-*", "library/*/test*"),
    # These link libraries that the frozen program lacks.
    *(f"library/lib-dynload/{name}*" for name in ("_crypt", "_curses", "_tkinter", "nis")),
    # These link libraries that are under the GPL.
    *("library/lib-dynload/readline.*", "library/lib-dynload/_*dbm.*"),
)
"""Excludes tests, headers, tools and onnxruntime's Python binding. torch's Python files
are all kept, because `import torch` loads even modules such as `torch.testing`.
"""
STRIPPED: Final = ("torch/lib/*.so*", "onnxruntime/capi/*.so*")
"""numpy is excluded, because `strip` breaks its linear algebra (pyinstaller/pyinstaller#9463)."""


def collect() -> Path:
    """Return the build cache's directory with the trimmed packages, and link `FOLDER` to it."""
    runtime, pins = get_runtime(), python_packages.read_lock()
    recipe = ("packaging/ml_bundle.py", "packaging/inventory.py", "packaging/components.toml")
    patterns = (*recipe, "packaging/licenses/*", "build/notices.py")
    inputs = [file.read_bytes() for pattern in patterns for file in sorted(ROOT.glob(pattern))]
    inputs += [runtime.directory.name.encode(), *(pins[name].text.encode() for name in PACKAGES)]
    entry = build_cache.get_entry("ml-bundle", inputs, lambda entry: _fill(entry, runtime))
    folder = entry / FOLDER.name
    FOLDER.parent.mkdir(parents=True, exist_ok=True)
    FOLDER.unlink(missing_ok=True)
    FOLDER.symlink_to(folder)
    return folder


def _fill(entry: Path, runtime: Runtime) -> None:
    print("bundle: collecting torch, onnxruntime and numpy", flush=True)
    folder = entry / FOLDER.name
    pins = python_packages.read_lock()
    for part, names in PARTS.items():
        runtime.install({name: pins[name] for name in names}, f"--target={folder / part}/packages")
    shutil.copytree(
        runtime.evaluate("sysconfig.get_path('stdlib')"),
        folder / "training" / "library",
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
    components: list[notices.Component] = []
    for site in sorted(folder.glob("*/packages")):
        files = filter(Path.is_file, site.rglob("*"))
        components += inventory.describe_packages(files, site, "runtime", "train")
    inventory.write(components, folder)


if __name__ == "__main__":
    try:
        bundle = collect()
    except subprocess.CalledProcessError:
        sys.exit(
            "bundle: cannot collect torch, onnxruntime and numpy\n"
            f"Allow access to {python_packages.TORCH_PAGE}, or run `make slim`"
        )
    if get_runtime().is_locked:
        elf_files.check_portable(freeze.PROGRAM.parent, bundle)
