"""`make freeze`: builds a wheel, installs it in isolation, and freezes it with PyInstaller.

The result is build/out/freeze/neurocache. neurocache.spec defines its contents.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
WORK = ROOT / "build" / "out" / "freeze"
SITE = WORK / "site"
PROGRAM = WORK / "neurocache" / "neurocache"
STAMP = WORK / "sources"
SOURCES = (
    *("neuro/**/*", "_core/*.p*", "zig/src/**/*", "zig/include/*", "build/*.*"),
    *("packaging/freeze.py", "packaging/launcher.py", "packaging/neurocache.spec"),
    *("packaging/notices.py", "packaging/licenses/*", "web/package-lock.json"),
    *("requirements.lock", "pyproject.toml", "setup.py"),
)


def freeze() -> Path:
    """Build the frozen program unless its inputs are unchanged, and return its path.

    Raises:
        subprocess.CalledProcessError: A step failed and printed the reason.
    """
    state = _digest()
    if PROGRAM.exists() and STAMP.exists() and STAMP.read_text() == state:
        return PROGRAM
    shutil.rmtree(WORK, ignore_errors=True)
    WORK.mkdir(parents=True)
    # setuptools would also package its copies of modules that have since been deleted.
    for copied in (ROOT / "build" / "out" / "setuptools").glob("lib.*/neuro/**/*"):
        if copied.is_file() and copied.suffix != ".so":
            copied.unlink()
    python = [sys.executable, "-m"]
    print_progress("1/3 building the wheel")
    pip = [*python, "pip", "--quiet"]
    run(*pip, "wheel", "--no-build-isolation", "--no-deps", "--wheel-dir", str(WORK), str(ROOT))
    (wheel,) = WORK.glob("neurocache-*.whl")
    print_progress("2/3 installing the wheel in a staging directory")
    run(*pip, "install", "--no-deps", "--no-index", "--target", str(SITE), str(wheel))
    print_progress("3/3 bundling it with PyInstaller")
    run(
        *python,
        "PyInstaller",
        "--log-level=WARN",
        "--noconfirm",
        f"--distpath={WORK}",
        f"--workpath={WORK / 'work'}",
        str(ROOT / "packaging" / "neurocache.spec"),
    )
    drop_debug_symbols(PROGRAM.parent)
    run(sys.executable, str(ROOT / "packaging" / "notices.py"), str(WORK))
    STAMP.write_text(state)
    return PROGRAM


def drop_debug_symbols(folder: Path) -> None:
    """Strip debug symbols, which saves 1/3 of the size. Stripping more breaks numpy's libraries."""
    found = [file for file in folder.rglob("*.so*") if file.is_file() and not file.is_symlink()]
    # strip corrupts libvips, whose headers were rewritten for its wheel.
    found = [file for file in found if "libvips" not in file.name]
    run("strip", "--strip-debug", *map(str, found))


def _digest() -> str:
    seen = hashlib.sha256(sys.version.encode())
    seen.update(os.environb.get(b"NEUROCACHE_ZIG_OPTIMIZE", b""))
    files = {file for pattern in SOURCES for file in ROOT.glob(pattern)}
    for file in sorted(files):
        if file.is_file() and file.suffix != ".pyc":
            seen.update(f"\0{file.relative_to(ROOT)}\0".encode() + file.read_bytes())
    return seen.hexdigest()


def run(*command: str) -> None:
    """Run a command outside the source tree, so that it imports the installed package."""
    environment = os.environ | {"PYTHONPATH": str(SITE), "NEUROCACHE_FREEZE_SITE": str(SITE)}
    subprocess.run(command, cwd=WORK, env=environment, check=True)


def print_progress(step: str) -> None:
    """Print a progress message on stdout."""
    print(f"freeze: {step}", flush=True)


if __name__ == "__main__":
    try:
        print(f"freeze: {freeze().relative_to(ROOT)}")
    except subprocess.CalledProcessError as error:
        sys.exit(error.returncode)
