"""Release artifacts install atomically and list their contents."""

from __future__ import annotations

import hashlib
import json
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from types import ModuleType

import pytest

import neuro
from tests.distribution.scripts import load
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow

PROGRAM = "#!/bin/sh\necho neurocache 0.1.0\n"
NAMES = ("neurocache-linux-x86_64", "neurocache-linux-aarch64")


@pytest.fixture(scope="module")
def make() -> Iterator[ModuleType]:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "packaging" / "release")
        yield load("packaging/release/make.py")


class Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


@pytest.fixture
def releases(tmp_path: Path, make: ModuleType) -> Iterator[tuple[Path, str]]:
    """Yield a directory with the latest release's files, and its base URL."""
    folder = tmp_path / "served" / "latest" / "download"
    folder.mkdir(parents=True)
    for name in NAMES:
        (folder / name).write_text(PROGRAM)
    make.write_sums(folder)
    with ThreadingHTTPServer(
        ("127.0.0.1", 0), partial(Quiet, directory=str(tmp_path / "served"))
    ) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield folder, f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def install(home: Path, address: str, *args: str) -> subprocess.CompletedProcess[str]:
    home.mkdir(exist_ok=True)
    return subprocess.run(
        ["sh", ROOT / "packaging/release/install.sh", *args],
        env={"PATH": "/usr/bin:/bin", "HOME": str(home), "NEUROCACHE_RELEASES": address},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.needs("curl")
def test_install_script_installs_the_program(tmp_path: Path, releases: tuple[Path, str]) -> None:
    _, address = releases
    target = tmp_path / "home" / "bin"
    said = install(tmp_path / "home", address, "--to", str(target))
    assert said.returncode == 0, said.stderr
    assert f"{target}/neurocache serve --origin" in said.stdout
    ran = subprocess.run([target / "neurocache"], capture_output=True, text=True, check=True)
    assert ran.stdout == "neurocache 0.1.0\n"
    assert [path.name for path in target.iterdir()] == ["neurocache"], "nothing else is left"
    said = install(tmp_path / "home", address, "--slim", "--to", str(target))
    assert f"cannot download {address}/latest/download/neurocache-slim-linux-" in said.stderr


@pytest.mark.needs("curl")
@pytest.mark.parametrize(
    ("fault", "reason"),
    [("changed", "checksum mismatch"), ("missing", "cannot download"), ("unnamed", "has no entry")],
)
def test_corrupt_download_replaces_nothing(
    tmp_path: Path, releases: tuple[Path, str], fault: str, reason: str
) -> None:
    folder, address = releases
    if fault == "unnamed":
        (folder / "SHA256SUMS").write_text("")
    for name in NAMES:
        if fault == "changed":
            (folder / name).write_text(PROGRAM + "echo more\n")
        elif fault == "missing":
            (folder / name).unlink()
    target = tmp_path / "bin"
    target.mkdir()
    (target / "neurocache").write_text("the version before")
    said = install(tmp_path / "home", address, "--to", str(target))
    assert said.returncode == 1
    assert reason in said.stderr
    assert [path.name for path in target.iterdir()] == ["neurocache"]
    assert (target / "neurocache").read_text() == "the version before"


@pytest.mark.needs("curl")
def test_command_in_the_release_notes_installs_that_version(
    tmp_path: Path, releases: tuple[Path, str], make: ModuleType
) -> None:
    latest, address = releases
    (tmp_path / "served" / "download").mkdir()
    folder = latest.rename(tmp_path / "served" / "download" / "v0.1.0")
    script = (ROOT / "packaging/release/install.sh").read_text()
    (folder / "install.sh").write_text(script.replace("@RELEASES@", address))
    line = make.format_install_command(address, "0.1.0").splitlines()[1]
    subprocess.run(["sh", "-c", f"{line} --to {tmp_path}"], check=True, timeout=60)
    assert (tmp_path / "neurocache").read_text() == PROGRAM


def test_notes_are_what_the_changelog_says_of_the_version(make: ModuleType) -> None:
    changelog = "# Changelog\n\n## 0.2.0, 2027-01-31\n\nNew.\n\n## 0.1.0\n\n### First\nOld.\n"
    assert make.read_notes(changelog, "0.2.0") == "New.\n"
    assert make.read_notes(changelog, "0.1.0") == "### First\nOld.\n"
    with pytest.raises(ValueError, match=r"nothing of 0\.3\.0"):
        make.read_notes(changelog, "0.3.0")
    assert make.read_notes((ROOT / "CHANGELOG.md").read_text(), neuro.__version__)


@pytest.mark.parametrize("origin", ["debian", "directory", "system"])
def test_release_refuses_a_component_that_is_not_pinned(make: ModuleType, origin: str) -> None:
    with pytest.raises(ValueError, match=rf"not pinned: b \({origin}\)"):
        make.check_pinned([{"name": "a", "origin": "pinned"}, {"name": "b", "origin": origin}])


def test_release_refuses_to_start_without_micromamba(tmp_path: Path) -> None:
    command = [sys.executable, str(ROOT / "packaging/runtime.py"), "require"]
    result = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, check=False)
    assert result.returncode == 1
    assert b"micromamba is not installed" in result.stderr


def test_an_image_is_its_layers_and_how_it_starts(tmp_path: Path) -> None:
    image = load("packaging/container/image.py")
    (tmp_path / "frozen").mkdir()
    (tmp_path / "frozen" / "neurocache").write_text(PROGRAM)
    (tmp_path / "ml/packages").mkdir(parents=True)
    base = tmp_path / "base.tar"
    with tarfile.open(base, "w") as archive:
        archive.add(tmp_path / "frozen", "etc")
    for name in ("one.tar.gz", "two.tar.gz"):
        image.build(base, tmp_path / "frozen", tmp_path / "ml", tmp_path / name)
    assert (tmp_path / "one.tar.gz").read_bytes() == (tmp_path / "two.tar.gz").read_bytes()
    (tmp_path / "image").mkdir()
    subprocess.run(["tar", "-xf", "one.tar.gz", "-C", "image"], cwd=tmp_path, check=True)
    (manifest,) = json.loads((tmp_path / "image" / "manifest.json").read_text())
    config = json.loads((tmp_path / "image" / manifest["Config"]).read_text())
    for layer, named in zip(manifest["Layers"], config["rootfs"]["diff_ids"], strict=True):
        content = (tmp_path / "image" / layer).read_bytes()
        assert named == f"sha256:{hashlib.sha256(content).hexdigest()}"
    with tarfile.open(tmp_path / "image" / manifest["Layers"][1]) as layer:
        assert layer.getmember("usr/bin/neurocache").linkname == "../lib/neurocache/neurocache"
        assert layer.getmember("usr/lib/neurocache/learning/packages").isdir()
        assert layer.getmember("var/lib/neurocache").uid == 65532


def test_earlier_commit_is_built_unless_it_has_the_same_program(tmp_path: Path) -> None:
    def run(*args: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            args, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
        )

    def commit(file: str, text: str) -> None:
        (tmp_path / file).write_text(text)
        run("git", "add", file)
        run("git", "-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-m", "change")

    def build(name: str, target: str = "native") -> subprocess.CompletedProcess[str]:
        return run("env", f"COMMIT={name}", ROOT / "packaging/release/build_previous.sh", target)

    run("git", "init", "--quiet")
    commit("Makefile", "native:\n\tcp neuro program\ndeb:\n\tfalse\n")
    commit("neuro", "old")
    commit("README.md", "another text")
    assert "has the same program" in build("HEAD~").stderr
    assert (build("HEAD~").returncode, build("unknown").returncode) == (1, 1)
    commit("neuro", "new")
    assert Path(build("HEAD~").stdout.strip(), "program").read_text() == "old"
    for _ in range(2):  # A failed build must not be reused.
        assert "cannot build" in build("HEAD~", "deb").stderr
