"""The Debian package installs the right files, and its program starts."""

from __future__ import annotations

import importlib.util
import subprocess
import sys
from pathlib import Path

import pytest

from neuro.cli import exit_codes
from neuro.config import load_config
from neuro.util.units import format_size_rounded
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow

SCRIPT = '#!/bin/sh\necho "$0"\n'


@pytest.mark.needs("dpkg-deb")
def test_package_has_program_unit_and_configuration(tmp_path: Path) -> None:
    spec = importlib.util.spec_from_file_location("deb", ROOT / "packaging/debian/build.py")
    assert spec is not None
    assert spec.loader is not None
    deb = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(deb)
    folder = tmp_path / "frozen"
    (folder / "_internal").mkdir(parents=True)
    (folder / "neurocache").write_text(SCRIPT)
    (folder / "neurocache").chmod(0o755)
    (tmp_path / "learning/packages/torch").mkdir(parents=True)
    package = deb.build(folder, tmp_path / "learning", tmp_path / "dist")
    tree = tmp_path / "tree"
    subprocess.run(["dpkg-deb", "--raw-extract", package, tree], check=True)
    started = subprocess.run([tree / "usr/bin/neurocache"], check=True, capture_output=True)
    assert started.stdout.strip().endswith(b"usr/bin/neurocache")
    assert (tree / "usr/lib/neurocache/learning/packages/torch").is_dir()
    assert (tree / "etc/neurocache").is_dir()
    assert (tree / "usr/share/neurocache/config-end.toml").is_file()
    assert ", ca-certificates" in (tree / "DEBIAN/control").read_text()
    assert "Depends: libc6 (>= 2." in (tree / "DEBIAN/control").read_text()
    for name in ("postinst", "prerm", "postrm"):
        subprocess.run(["sh", "-n", tree / "DEBIAN" / name], check=True)
    completion = (tree / "usr/share/bash-completion/completions/neurocache").read_text()
    assert "_NEUROCACHE_COMPLETE=complete_bash" in completion
    left = {path.name for path in (tmp_path / "dist").iterdir()}
    assert left == {package.name}, "no folder is left over"


def run_postinst(root: Path, *args: str, status: int = 0) -> str:
    """Run the script with its paths in `root`. `runuser` exits with `status`. Return its errors."""
    for name, code in (("adduser", 0), ("systemctl", 0), ("runuser", status)):
        (root / name).write_text(f'#!/bin/sh\necho {name} "$@" >> calls\nexit {code}\n')
        (root / name).chmod(0o755)
    script = (ROOT / "packaging/debian/postinst").read_text()
    for path, replacement in {
        "/run/systemd/system": root,
        "/etc/neurocache": root,
        "/var/lib/neurocache": root,
        "/usr/share/neurocache": ROOT / "packaging/debian",
        "/usr/bin/neurocache": f"PYTHONPATH={ROOT} {sys.executable} -m neuro.cli.main",
    }.items():
        script = script.replace(path, str(replacement))
    return subprocess.run(
        ["/bin/sh", "-c", script, "postinst", "configure", *args],
        cwd=root,
        env={"PATH": f"{root}:/usr/bin", "NEUROCACHE_MEMORY": "9MiB"},
        umask=0o077,
        check=True,
        capture_output=True,
        text=True,
    ).stderr


def test_installation_sizes_the_cache_and_an_upgrade_keeps_the_file(tmp_path: Path) -> None:
    file = tmp_path / "config.toml"
    printed = run_postinst(tmp_path)
    config = load_config({}, {}, config_file=file, directory=tmp_path).config
    assert f"{format_size_rounded(config.node.cache_size_bytes)} on disk" in printed
    assert f"free for {tmp_path}/node-1" in printed
    assert str(config.edge.bind) == "127.0.0.1:8080"
    assert file.stat().st_mode & 0o777 == 0o644

    file.write_text(edited := '[node]\ncache_size = "256MiB"\n')
    run_postinst(tmp_path, "0.0.1")
    assert file.read_text() == edited


@pytest.mark.parametrize(
    ("status", "is_stopped"),
    [
        (exit_codes.OK, False),
        (exit_codes.FAILED, False),
        (exit_codes.NOT_FOUND, True),
        (exit_codes.UNREACHABLE, True),
    ],
)
def test_an_upgrade_stops_the_node_only_if_it_cannot_hand_over(
    tmp_path: Path, status: int, is_stopped: bool
) -> None:
    (tmp_path / "config.toml").touch()
    run_postinst(tmp_path, "0.0.1", status=status)
    calls = (tmp_path / "calls").read_text()
    assert "neurocache ctl restart" in calls
    assert ("systemctl restart" in calls) == is_stopped
