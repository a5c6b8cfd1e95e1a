"""The Debian package installs the right files, and its program starts."""

from __future__ import annotations

import importlib.util
import shutil
import subprocess
from pathlib import Path

import pytest

from neuro.cli import exit_codes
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
    assert (tree / "DEBIAN/conffiles").read_text() == "/etc/neurocache/config.toml\n"
    assert ", ca-certificates" in (tree / "DEBIAN/control").read_text()
    assert "Depends: libc6 (>= 2." in (tree / "DEBIAN/control").read_text()
    for name in ("postinst", "prerm", "postrm"):
        subprocess.run(["sh", "-n", tree / "DEBIAN" / name], check=True)
    completion = (tree / "usr/share/bash-completion/completions/neurocache").read_text()
    assert "_NEUROCACHE_COMPLETE=complete_bash" in completion
    left = {path.name for path in (tmp_path / "dist").iterdir()}
    assert left == {package.name}, "no folder is left over"


def test_configuration_of_the_package_is_understood(tmp_path: Path) -> None:
    from neuro.config import load_config

    file = shutil.copy(ROOT / "packaging/debian/neurocache.toml", tmp_path)
    loaded = load_config({}, {}, config_file=Path(file), directory=tmp_path)
    assert str(loaded.config.edge.bind) == "127.0.0.1:8080"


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
    for name, code in (("adduser", 0), ("systemctl", 0), ("runuser", status)):
        (tmp_path / name).write_text(f'#!/bin/sh\necho {name} "$@" >> calls\nexit {code}\n')
        (tmp_path / name).chmod(0o755)
    script = (ROOT / "packaging/debian/postinst").read_text().replace("/run/systemd/system", ".")
    command = ["/bin/sh", "-c", script, "postinst", "configure", "0.0.1"]
    subprocess.run(command, cwd=tmp_path, env={"PATH": str(tmp_path)}, check=True)
    calls = (tmp_path / "calls").read_text()
    assert "neurocache ctl restart" in calls
    assert ("systemctl restart" in calls) == is_stopped
