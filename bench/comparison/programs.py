"""Builds the load generator, and unpacks Debian 13's caches so that they run on any Linux host."""

from __future__ import annotations

import platform
import subprocess
import sys
from pathlib import Path
from typing import Final

from bench.results import ROOT

sys.path.append(str(ROOT / "build"))

import debian_packages
import sources
import zig_build

DEBIAN_ROOT: Final = ROOT / "build" / "out" / "programs" / "caches"
_PACKAGES: Final = (
    "nginx libnginx-mod-http-cache-purge varnish hitch libbsd0 libc6 libcrypt1 libedit2 libev4t64 "
    "libgcc-s1 libjemalloc2 libmd0 libncursesw6 libpcre2-8-0 libssl3t64 libstdc++6 libtinfo6 "
    "libvarnishapi3 libzstd1 zlib1g"
)


def locate_debian_program(name: str) -> list[str]:
    """Return the command that runs a program with Debian 13's libraries. Downloads them once.

    Raises:
        PackagesUnavailable: The host lacks apt or Debian's keys, or the download failed.
    """
    if not DEBIAN_ROOT.exists():
        debian_packages.unpack(_PACKAGES.split(), DEBIAN_ROOT)
    libraries = DEBIAN_ROOT / "usr" / "lib" / f"{platform.machine()}-linux-gnu"
    (loader,), (program,) = libraries.glob("ld-linux*"), DEBIAN_ROOT.glob(f"usr/*bin/{name}")
    return [str(loader), "--library-path", str(libraries), str(program)]


def build_load_generator(output: Path) -> None:
    """Compile the directory `load`, with the TLS and HTTP libraries of the engine."""
    command = [str(zig_build.find_zig()), "cc", "-target", zig_build.zig_target(), "-O2"]
    for directory in filter(None, (source.directory for source in sources.resolve_all())):
        command += [f"-I{directory}/{at}" for at in ("include", "lib/includes", "crypto/includes")]
    command += map(str, Path(__file__).with_name("load").glob("*.c"))
    command += [*zig_build.build_libraries(), "-o", str(output)]
    subprocess.run(command, env=zig_build.zig_environment(), check=True)
