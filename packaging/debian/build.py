"""`make deb`: packages the frozen program as dist/neurocache_VERSION_ARCH.deb."""

from __future__ import annotations

import platform
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import neuro
from neuro.cli.main import render_completion

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "packaging"))

import elf_files  # noqa: E402

HERE = Path(__file__).resolve().parent
UNIT = HERE.parents[1] / "neuro/cli/setup/neurocache.service"
"""The unit is part of the program, so that `neurocache up` can install it without a package."""
FROZEN = ROOT / "build" / "out" / "freeze" / "neurocache"
LEARNING = (ROOT / "build" / "out" / "ml-bundle" / "learning").resolve()
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
DIRECTORIES = (
    *("DEBIAN", "etc/neurocache"),
    *("usr/bin", "usr/lib/systemd/system", "usr/share/neurocache"),
)
SCRIPTS = ("postinst", "prerm", "postrm")
CONFIGURATION_END = "usr/share/neurocache/config-end.toml"
"""`postinst` generates the configuration for the host, and appends this file to it."""
NOTICES = "THIRD_PARTY_NOTICES.txt"
COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/neurocache",
    "zsh": "usr/share/zsh/vendor-completions/_neurocache",
    "fish": "usr/share/fish/vendor_completions.d/neurocache.fish",
}

CONTROL = """Package: neurocache
Version: {version}
Architecture: {architecture}
Maintainer: NeuroCache contributors <neurocache@localhost>
Installed-Size: {size_kib}
Depends: libc6 (>= {glibc}), adduser, ca-certificates, procps
Section: web
Priority: optional
Description: self-hosted caching CDN
 NeuroCache is a caching reverse proxy that serves cache hits from shared memory.
 Several nodes can form a cluster that shares cached objects, so that each
 object is fetched from the origin only once.
"""


def build(folder: Path = FROZEN, learning: Path = LEARNING, target: Path = ROOT / "dist") -> Path:
    """Build a Debian package from the frozen program and the ML bundle, and return its path.

    Raises:
        subprocess.CalledProcessError: dpkg-deb failed and printed the reason.
    """
    architecture = ARCHITECTURES.get(platform.machine(), platform.machine())
    target.mkdir(parents=True, exist_ok=True)
    package = target / f"neurocache_{neuro.__version__}_{architecture}.deb"
    with tempfile.TemporaryDirectory(dir=target) as made:
        tree = Path(made)
        tree.chmod(0o755)
        for name in DIRECTORIES:
            (tree / name).mkdir(parents=True)
        shutil.copytree(folder, tree / "usr/lib/neurocache", symlinks=True)
        shutil.copytree(learning, tree / "usr/lib/neurocache/learning", symlinks=True)
        (tree / "usr/bin/neurocache").symlink_to("../lib/neurocache/neurocache")
        documents = tree / "usr/share/doc/neurocache"
        documents.mkdir(parents=True)
        shutil.copy(ROOT / "LICENSE", documents / "copyright")
        (documents / NOTICES).symlink_to(f"../../../lib/neurocache/{NOTICES}")
        (documents / f"ML_{NOTICES}").symlink_to(f"../../../lib/neurocache/learning/{NOTICES}")
        shutil.copy(UNIT, tree / "usr/lib/systemd/system")
        shutil.copy(HERE / "config-end.toml", tree / CONFIGURATION_END)
        write_completions(tree)
        for name in SCRIPTS:
            shutil.copy(HERE / name, tree / "DEBIAN")
            (tree / "DEBIAN" / name).chmod(0o755)
        size = sum(path.lstat().st_size for path in tree.rglob("*") if path.is_file())
        control = CONTROL.format(
            version=neuro.__version__,
            architecture=architecture,
            size_kib=size // 1024,
            glibc=elf_files.find_glibc_version(folder, learning),
        )
        (tree / "DEBIAN/control").write_text(control)
        words = ("dpkg-deb", "--root-owner-group", "-Zxz", "-z1", "--build", tree, package)
        subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
    return package


def write_completions(tree: Path) -> None:
    """Write typer's completion scripts, which call the program to get the candidates."""
    for shell, name in COMPLETIONS.items():
        script = render_completion(shell) + "\n"
        if shell == "zsh":
            # zsh runs this file as the completion function at the first Tab.
            script += '_neurocache_completion "$@"\n'
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        (tree / name).write_text(script)
        (tree / name).chmod(0o644)


if __name__ == "__main__":
    try:
        print(f"deb: {build().relative_to(ROOT)}")
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"deb: {error}")
