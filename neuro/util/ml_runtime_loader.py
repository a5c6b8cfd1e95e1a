"""Lazy loading of numpy, onnxruntime and torch in the single binary.

The binary carries two archives, which are unpacked on first use: ONNX Runtime's library, and the
packages for training. A node that only runs models never unpacks the one with torch. The
Debian package and the image install them unpacked. An installation by pip imports them from its
environment.
"""

from __future__ import annotations

import fcntl
import functools
import os
import subprocess
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from neuro.errors import NeuroCacheError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec

Part = Literal["inference", "training"]
"""The subdirectory of each archive. The launcher unpacks it with `unpack-PART`; see
zig/launcher/main.zig.
"""
DIRECTORY_NAME: Final = "learning"
"""Directory next to the executable. In the single binary, it has only the licenses of the packages.
The slim binary lacks it."""
SEARCH_PATHS: Final = ("packages", "library", "library/lib-dynload")
"""Subdirectories for training: packages, and the standard library that they need."""
_MAKEFILE: Final = Path(__file__).parents[2] / "Makefile"
"""Exists only if the program runs from its source tree."""
_ENVIRONMENT: Final = {
    # Otherwise, onnxruntime stores a device ID and sends usage data to Microsoft.
    "ORT_DISABLE_TELEMETRY": "1",
    # numpy would start a thread for each core, although it only holds the inputs of a model.
    "OPENBLAS_NUM_THREADS": "1",
    # torch creates this directory on import, by default in /tmp, which a container may have
    # read-only. It writes there only to compile a model, which we never do.
    "TORCHINDUCTOR_CACHE_DIR": "/",
}


class MlUnavailable(NeuroCacheError):
    """The bundled packages could not be unpacked. A later attempt may succeed."""

    code = "ml_unavailable"


def explain_missing(*packages: str) -> str | None:
    """Return why this installation lacks one of `packages` and how to get it, or None.

    This neither imports nor unpacks anything.
    """
    if getattr(sys, "frozen", False):
        if _find_bundle() is not None:
            return None
        return (
            "this is the slim binary, which has no PyTorch or ONNX Runtime; download "
            f"`neurocache-linux-{os.uname().machine}` of the same release, or build it with `make`"
        )
    for package in packages:
        if sys.modules.get(package, PathFinder.find_spec(package)) is None:
            return f"the package {package} is missing; {_explain_installation(package)}"
    return None


def _explain_installation(package: str) -> str:
    if _MAKEFILE.exists():
        return f"run `make {'torch' if package == 'torch' else 'setup'}` in the source tree"
    if package in ("torch", "numpy"):
        return "install NeuroCache again with its extra `train`, as in `pip install '.[train]'`"
    return f"run `pip install {package}`"


@functools.cache
def enable_training_packages() -> bool:
    """Make the bundled torch and numpy importable; return False if this build lacks them.

    Call this before importing them in any installation, because it also configures them.
    The first call on a host takes seconds to unpack them, so never call this on an event loop.

    Raises:
        MlUnavailable: Unpacking failed, for example on a full disk. The next call tries again.
    """
    os.environ.update(_ENVIRONMENT)
    if (directory := _find_bundle()) is None:
        return False
    sys.dont_write_bytecode = False  # Speeds up later imports of torch's many modules.
    sys.meta_path.append(_BundleFinder(_open_part(directory, "training")))
    return True


def find_onnx_runtime() -> Path:
    """Return ONNX Runtime's shared library. This may unpack it, so do not call it on an event loop.

    Raises:
        MlUnavailable: It is not installed, or unpacking failed.
    """
    if reason := explain_missing("onnxruntime"):
        raise MlUnavailable(reason)
    os.environ.update(_ENVIRONMENT)
    bundle = _find_bundle()
    for directory in [_open_part(bundle, "inference") / "packages"] if bundle else sys.path:
        for library in Path(directory).glob("onnxruntime/capi/libonnxruntime.so*"):
            return library
    raise MlUnavailable("the package onnxruntime does not contain `libonnxruntime.so`")


def _find_bundle() -> Path | None:
    directory = Path(sys.executable).with_name(DIRECTORY_NAME)
    return directory if getattr(sys, "frozen", False) and directory.is_dir() else None


@functools.cache
def _open_part(bundle: Path, part: Part) -> Path:
    """Have the launcher unpack the packages unless it has done so, and return their directory."""
    if (bundle / part).is_dir():
        return bundle / part
    command = [os.environ.get("NEUROCACHE_PROGRAM", ""), f"unpack-{part}"]
    try:
        result = subprocess.run(command, capture_output=True, check=True)  # noqa: S603
        directory = Path(os.fsdecode(result.stdout))
        # Hold a shared lock until exit, so that a newer build does not delete the directory.
        fcntl.flock(os.open(directory, os.O_RDONLY | os.O_DIRECTORY), fcntl.LOCK_SH)
        directory.stat()  # A cleanup may have had the lock first.
    except (OSError, subprocess.CalledProcessError) as error:
        output = getattr(error, "stderr", b"").decode(errors="replace")
        reason = output.partition("\n")[0].removeprefix("neurocache: ") or error
        raise MlUnavailable(f"cannot unpack the packages for {part}: {reason}") from error
    return directory


class _BundleFinder:
    """Import hook that finds modules missing from the frozen program in the unpacked ML bundle."""

    def __init__(self, directory: Path) -> None:
        self._paths = [str(directory / subpath) for subpath in SEARCH_PATHS]

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> ModuleSpec | None:
        """Look up module `name` in the bundle, as `importlib.abc.MetaPathFinder` specifies."""
        del path, target
        package = name.rpartition(".")[0].replace(".", "/")
        return PathFinder.find_spec(name, [f"{subpath}/{package}" for subpath in self._paths])
