"""Collects trimmed copies of torch, onnxruntime and numpy for the binary, package and image.

The packages come from requirements.lock, for the interpreter that runtime.py provides. On x86-64,
torch comes from runtime.lock, and is given the layout of its wheel.
`neuro.util.ml_runtime_loader` loads them. Those for training need a copy of the standard library,
because the frozen program contains only the modules that it uses itself.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "build"))

import elf_files  # noqa: E402
import freeze  # noqa: E402
import inventory  # noqa: E402
from runtime import Runtime, get_runtime, install_conda_packages, read_lock  # noqa: E402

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
    *("library/test", "library/idlelib", "library/ensurepip", "library/tkinter"),
    *("library/turtledemo", "library/site-packages", "library/config-*", "library/*/test*"),
    # These link libraries that the frozen program lacks.
    *(f"library/lib-dynload/{name}*" for name in ("_curses", "_tkinter")),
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
    inputs += map(str.encode, read_lock("torch"))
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
    if conda_torch := read_lock("torch"):
        del pins["torch"]
    for part, names in PARTS.items():
        wanted = {name: pins[name] for name in names if name in pins}
        runtime.install(wanted, f"--target={folder / part}/packages")
    shutil.copytree(
        runtime.evaluate("sysconfig.get_path('stdlib')"),
        folder / "training" / "library",
        ignore=shutil.ignore_patterns("__pycache__", "site-packages", "test", "*.a"),
        symlinks=True,
    )
    _remove_unused(folder)
    components: list[notices.Component] = []
    for site in sorted(folder.glob("*/packages")):
        files = filter(Path.is_file, site.rglob("*"))
        components += inventory.describe_packages(files, site, "runtime", "train")
    if conda_torch:
        components += _add_conda_torch(folder / "training" / "packages", runtime, conda_torch)
        _remove_unused(folder)
    for pattern in STRIPPED:
        for path in folder.glob(f"*/packages/{pattern}"):
            if not path.is_symlink():
                subprocess.run(["strip", "--strip-unneeded", path], check=True)
    inventory.write(components, folder)


def _remove_unused(folder: Path) -> None:
    for pattern in UNUSED:
        base = "*" if pattern.startswith("library") else "*/packages"
        for path in list(folder.glob(f"{base}/{pattern}")):
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def _add_conda_torch(
    site: Path, runtime: Runtime, specifications: list[str]
) -> list[notices.Component]:
    """Copy conda-forge's torch into `site`, and return the packages that its files come from."""
    if not runtime.is_locked:
        sys.exit("bundle: the CPU build of torch needs micromamba\nInstall it, or run `make slim`")
    with tempfile.TemporaryDirectory(dir=site.parent) as directory:
        prefix = Path(directory, "torch")
        install_conda_packages(prefix, specifications)
        [source] = prefix.glob("lib/python3.*/site-packages")
        ignore = shutil.ignore_patterns("__pycache__", "include", "share", "test")
        for name in ("torch", "torchgen", "functorch"):
            shutil.copytree(source / name, site / name, ignore=ignore, symlinks=True)
        # These two directories have only links into the prefix.
        for name in ("bin", "lib"):
            shutil.rmtree(site / "torch" / name)
            (site / "torch" / name).mkdir()
        files = [source / "torch" / "__init__.py", prefix / "bin" / "torch_shm_manager"]
        shutil.copy(files[-1], site / "torch" / "bin")
        files += _copy_libraries(prefix / "lib", site / "torch" / "lib")
        return inventory.describe_conda_packages(files, prefix)


def _copy_libraries(source: Path, target: Path) -> list[Path]:
    """Copy torch's libraries and those that they need, unless the frozen program has them."""
    copied: dict[Path, str] = {}
    pending = ["libtorch_python.so", "libtorch_global_deps.so"]
    while pending:
        name = pending.pop()
        file = (source / name).resolve()
        if (target / name).exists() or not file.exists():
            continue
        if file in copied:  # OpenBLAS has several names.
            (target / name).symlink_to(copied[file])
        else:
            shutil.copy(file, target / name)
            copied[file] = name
            pending += sorted(elf_files.read_requirements(file)[1])
    return [*copied]


if __name__ == "__main__":
    try:
        bundle = collect()
    except subprocess.CalledProcessError:
        sys.exit(
            "bundle: cannot collect torch, onnxruntime and numpy\n"
            "Check the access to PyPI, or run `make slim`"
        )
    if get_runtime().is_locked:
        elf_files.check_portable(freeze.PROGRAM.parent, bundle)
