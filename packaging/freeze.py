"""`make freeze`: builds a wheel, installs it in isolation, and freezes it with PyInstaller.

The result is build/out/freeze/neurocache. neurocache.spec defines its contents, and runtime.py
provides the interpreter and the packages.
"""

from __future__ import annotations

import ast
import hashlib
import os
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "build"))

import elf_files  # noqa: E402
import inventory  # noqa: E402
from runtime import NOT_PORTABLE, Runtime, get_runtime  # noqa: E402

import notices  # noqa: E402  (build/ is not a package)

WORK = ROOT / "build" / "out" / "freeze"
SITE = WORK / "site"
PROGRAM = WORK / "neurocache" / "neurocache"
STAMP = WORK / "sources"
SOURCES = (
    *("neuro/**/*", "_core/*.p*", "build/*.*"),
    *("packaging/*.py", "packaging/neurocache.spec", "packaging/components.toml"),
    *("packaging/licenses/*", "_core/libraries.json", "_core/*.so"),
    *("requirements.lock", "pyproject.toml", "setup.py"),
)


def freeze() -> Path:
    """Build the frozen program unless its inputs are unchanged, and return its path.

    Raises:
        subprocess.CalledProcessError: A step failed and printed the reason.
    """
    runtime = get_runtime()
    if not runtime.is_locked:
        print(f"freeze: {NOT_PORTABLE}", file=sys.stderr)
    state = _digest(runtime)
    if PROGRAM.exists() and STAMP.exists() and STAMP.read_text() == state:
        return PROGRAM
    shutil.rmtree(WORK, ignore_errors=True)
    WORK.mkdir(parents=True)
    # setuptools would also package its copies of modules that have since been deleted.
    for copied in (ROOT / "build" / "out" / "setuptools").glob("lib.*/neuro/**/*"):
        if copied.is_file() and copied.suffix != ".so":
            copied.unlink()
    print_progress("1/3 building the wheel")
    # The build tools in our own environment work with any Python version.
    build = ("build", "--quiet", "--quiet", "--wheel", "--no-isolation", "--skip-dependency-check")
    run(runtime, *build, f"--outdir={WORK}", str(ROOT), PYTHONPATH=sysconfig.get_path("purelib"))
    with zipfile.ZipFile(next(WORK.glob("neurocache-*.whl"))) as wheel:
        wheel.extractall(SITE)
    print_progress("2/3 bundling it with PyInstaller")
    # PyInstaller bundles the libraries that the dynamic loader finds.
    libraries = {"LD_LIBRARY_PATH": str(runtime.directory / "python/lib")}
    run(
        runtime,
        *("PyInstaller", "--log-level=WARN", "--noconfirm"),
        *(f"--distpath={WORK}", f"--workpath={WORK / 'work'}"),
        str(ROOT / "packaging" / "neurocache.spec"),
        PYTHONPATH=f"{SITE}:{runtime.directory / 'freezer'}",
        NEUROCACHE_FREEZE_SITE=str(SITE),
        **(libraries if runtime.is_locked else {}),
    )
    drop_debug_symbols(PROGRAM.parent)
    print_progress("3/3 checking its contents")
    components = inventory.describe_program(read_third_party_files(), runtime)
    inventory.write(components + notices.describe_wheel(SITE / "neuro"), PROGRAM.parent)
    if runtime.is_locked:
        elf_files.check_portable(PROGRAM.parent)
    STAMP.write_text(state)
    return PROGRAM


def read_third_party_files() -> set[Path]:
    """Return the source path of each file that PyInstaller bundled, except for our own."""
    modules = ast.literal_eval((WORK / "work/neurocache/PYZ-00.toc").read_text())[1]
    files = ast.literal_eval((WORK / "work/neurocache/COLLECT-00.toc").read_text())[0]
    # Namespace packages and symbolic links have no absolute source path.
    sources = (Path(source) for _, source, _ in (*modules, *files) if source.startswith("/"))
    return {source for source in sources if not source.is_relative_to(WORK)}


def drop_debug_symbols(folder: Path) -> None:
    """Strip debug symbols, which saves 1/3 of the size. Stripping more breaks numpy's libraries."""
    found = [file for file in folder.rglob("*.so*") if file.is_file() and not file.is_symlink()]
    # strip corrupts libvips, whose headers were rewritten for its wheel.
    found = [file for file in found if "libvips" not in file.name]
    subprocess.run(["strip", "--strip-debug", *found], check=True)


def _digest(runtime: Runtime) -> str:
    seen = hashlib.sha256(runtime.directory.name.encode())
    files = {file for pattern in SOURCES for file in ROOT.glob(pattern)}
    for file in sorted(files):
        if file.is_file() and file.suffix != ".pyc":
            seen.update(f"\0{file.relative_to(ROOT)}\0".encode() + file.read_bytes())
    return seen.hexdigest()


def run(runtime: Runtime, *command: str, **environment: str) -> None:
    """Run a module outside the source tree, so that it imports the installed package."""
    environment = os.environ | environment | {"PYTHONNOUSERSITE": "1"}
    subprocess.run([runtime.python, "-m", *command], cwd=WORK, env=environment, check=True)


def print_progress(step: str) -> None:
    """Print a progress message on stdout."""
    print(f"freeze: {step}", flush=True)


if __name__ == "__main__":
    try:
        print(f"freeze: {freeze().relative_to(ROOT)}")
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
