"""The build uses only verified sources, and survives the loss of a pinned archive."""

from __future__ import annotations

import functools
import hashlib
import io
import re
import subprocess
import tarfile
import threading
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

import debian_packages
import source_archive
import sources
import update_sources

UPSTREAM = "demo/releases/download/v2.0/demo-2.0.tar"
MIRROR = "debian/pool/main/d/demo/demo_2.0.orig.tar"
LOCK = """# A comment.
[demo]
version = "2.0"
release = "2.0"
sha256 = "{sha256}"
archive = "demo-{{release}}.tar"
debian_package = "demo"
repository = "{url}/demo"
cpe = "demo:demo"
version_header = "demo.h"
version_macro = "DEMO_VERSION"
version_min = "1.5"
license = "MIT"
license_file = "demo.h"
"""


def make_header(version: str) -> bytes:
    return f'/* Copyright Demo */\n/* Other */\n#define DEMO_VERSION "{version}"\n'.encode()


def make_archive(version: str, name: str = "demo/demo.h") -> bytes:
    buffer, member = io.BytesIO(), tarfile.TarInfo(name)
    member.size = len(make_header(version))
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        archive.addfile(member, io.BytesIO(make_header(version)))
    return buffer.getvalue()


ARCHIVE = make_archive("2.0")
SHA256 = hashlib.sha256(ARCHIVE).hexdigest()


def write(file: Path, content: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)


@pytest.fixture
def served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The directory of a server that acts as upstream, Debian's mirror and the package index."""

    def unpack_source(package: str, directory: Path) -> None:
        write(directory / "demo.h", make_header("1.6"))
        write(directory / "debian/changelog", b"demo (1.6-1) trixie; urgency=high")

    handler = functools.partial(SimpleHTTPRequestHandler, directory=str(tmp_path))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        url = f"http://127.0.0.1:{server.server_port}"
        write(tmp_path / "sources.toml", LOCK.format(sha256=SHA256, url=url).encode())
        monkeypatch.setattr(sources, "LOCK", tmp_path / "sources.toml")
        monkeypatch.setattr(sources, "PATCHES", tmp_path / "patches")
        monkeypatch.setattr(sources, "DEBIAN_SOURCES", tmp_path / "fallback")
        monkeypatch.setattr(debian_packages, "find_mirrors", lambda: (f"{url}/debian", ""))
        monkeypatch.setattr(debian_packages, "unpack_source", unpack_source)
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
        monkeypatch.setenv("PIP_INDEX_URL", f"{url}/simple")
        monkeypatch.setenv("PIP_NO_INDEX", "0")
        for name in (sources.DIRECTORY_VARIABLE, sources.SYSTEM_VARIABLE, sources.RELEASE_VARIABLE):
            monkeypatch.delenv(name, raising=False)
        yield tmp_path
        server.shutdown()


def resolve() -> tuple[str, str]:
    (source,) = sources.resolve_all()
    assert source.describe()["notice"] == "/* Copyright Demo */"
    return source.origin, source.version


def test_lock_states_the_versions_in_its_archives() -> None:
    for source in sources.resolve_all():
        assert source.origin != "pinned" or source.version == source.pin.version
        entry = source.describe()
        assert all(each["notice"] for each in (entry, *entry["components"])), source.pin.name


def test_build_description_and_lock_name_the_same_system_libraries() -> None:
    text = (sources.ROOT / "zig" / "libraries.zig").read_text()
    recipes = re.findall(r'\.name = "(\w+)",\s+(?:\.pkg_config = (.*))?', text)
    assert {name: re.findall(r"\w+", modules) for name, modules in recipes} == {
        pin.name: list(pin.pkg_config) for pin in sources.read_lock().values()
    }


@pytest.mark.parametrize("location", [UPSTREAM, MIRROR])
def test_archive_is_downloaded_once_from_either_location(served: Path, location: str) -> None:
    write(served / location, ARCHIVE)
    assert resolve() == ("pinned", "2.0")
    (served / location).unlink()
    assert resolve() == ("pinned", "2.0")


def test_mirror_is_used_if_a_proxy_replaces_the_upstream_file(served: Path) -> None:
    write(served / UPSTREAM, b"Access denied")
    write(served / MIRROR, ARCHIVE)
    assert resolve() == ("pinned", "2.0")


@pytest.mark.parametrize("location", [UPSTREAM, MIRROR])
def test_wrong_hash_is_an_error_and_nothing_is_unpacked(served: Path, location: str) -> None:
    write(served / location, make_archive("2.1"))
    with pytest.raises(SystemExit, match=rf"wrong SHA-256 \w{{64}}, expected {SHA256}"):
        resolve()
    assert not list(served.rglob("demo.h"))


def test_development_build_falls_back_to_debian_but_a_release_does_not(
    served: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    write(served / UPSTREAM, b"Access denied")
    assert resolve() == ("debian", "1.6")
    assert "Using Debian's signed source demo 1.6-1" in capsys.readouterr().err
    monkeypatch.setenv("NEUROCACHE_RELEASE", "1")
    with pytest.raises(SystemExit, match="A release does not fall back"):
        resolve()
    write(served / MIRROR, ARCHIVE)
    assert resolve() == ("pinned", "2.0")


def test_source_directory_is_the_only_location_and_is_always_verified(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(served / UPSTREAM, ARCHIVE)
    monkeypatch.setenv("NEUROCACHE_SOURCES", str(served / "offline"))
    with pytest.raises(SystemExit, match="has neither demo-2.0.tar nor demo/"):
        resolve()
    sources.save_archives(served / "offline")
    assert resolve() == ("pinned", "2.0")
    write(served / "offline/demo-2.0.tar", make_archive("2.1"))
    with pytest.raises(SystemExit, match=f"demo-2.0.tar: wrong SHA-256 .* expected {SHA256}"):
        resolve()


def test_own_source_tree_must_be_recent_and_cannot_be_released(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NEUROCACHE_SOURCES", str(served))
    write(served / "demo/demo.h", make_header("1.4"))
    with pytest.raises(SystemExit, match="cannot use demo 1.4 .*expected 1.5 or later"):
        resolve()
    write(served / "demo/demo.h", make_header("1.10"))
    assert resolve() == ("directory", "1.10")
    monkeypatch.setenv("NEUROCACHE_RELEASE", "1")
    with pytest.raises(SystemExit, match="a release cannot use demo 1.10"):
        resolve()


def write_patch(served: Path, old: str, new: str) -> str:
    text = f"Reason\n\n--- a/demo.h\n+++ b/demo.h\n@@ -1,3 +1,3 @@\n /* Copyright Demo */\n-{old}\n+{new}\n"
    text += " " + make_header("2.0").decode().splitlines(keepends=True)[-1]
    write(served / "patches/demo/0001-change.patch", text.encode())
    return text


@pytest.mark.parametrize("origin", ["pinned", "directory"])
def test_patches_are_applied_to_a_copy_and_listed(
    served: Path, monkeypatch: pytest.MonkeyPatch, origin: str
) -> None:
    write(served / UPSTREAM, ARCHIVE)
    if origin == "directory":
        write(served / "own/demo/demo.h", make_header("2.0"))
        monkeypatch.setenv(sources.DIRECTORY_VARIABLE, str(served / "own"))
    for line in ("/* First */", "/* Second */"):
        diff = write_patch(served, "/* Other */", line)
        (source,) = sources.resolve_all()
        assert source.origin == origin and source.directory
        assert line in (source.directory / "demo.h").read_text()
        assert source.describe()["patches"] == [{"name": "0001-change.patch", "diff": diff}]


def test_patch_that_does_not_apply_stops_the_build(served: Path) -> None:
    write(served / UPSTREAM, ARCHIVE)
    write_patch(served, "/* Absent */", "/* New */")
    with pytest.raises(SystemExit, match=r"cannot apply .*0001-change.patch to demo 2.0"):
        resolve()


def test_library_with_patches_cannot_come_from_the_system(
    served: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sources.LOCK.write_text(sources.LOCK.read_text() + 'pkg_config = ["demo"]\n')
    monkeypatch.setenv(sources.SYSTEM_VARIABLE, "demo")
    monkeypatch.setattr(sources, "run_pkg_config", lambda *_: ["2.0"])
    assert [source.origin for source in sources.resolve_all()] == ["system"]
    write_patch(served, "/* Other */", "/* New */")
    with pytest.raises(SystemExit, match="cannot use the system's demo: it lacks the patches"):
        sources.resolve_all()


def test_unsupported_system_library_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NEUROCACHE_SYSTEM_LIBRARIES", "zlib,boringssl")
    with pytest.raises(SystemExit, match="names boringssl: expected any of brotli"):
        sources.resolve_all()


@pytest.mark.slow
def test_update_takes_the_latest_release_from_the_configured_index(served: Path) -> None:
    sources.LOCK.write_text(f'{sources.LOCK.read_text()}python_package = "demo"\n')
    links = {"2.9": "", "2.10": "", "2.11": "data-yanked", "3.0rc1": ""}
    page = "".join(f'<a href="../demo-{name}.tar#x" {mark}>' for name, mark in links.items())
    write(served / "simple/demo/index.html", page.encode())
    write(served / "simple/demo-2.10.tar", make_archive("2.5"))
    assert update_sources.main([]) == 0
    assert sources.LOCK.read_text().startswith('# A comment.\n[demo]\nversion = "2.5"\n')
    assert resolve() == ("pinned", "2.5")


def test_update_takes_no_checksum_from_the_mirror(served: Path) -> None:
    write(served / MIRROR.replace("2.0", "2.1"), make_archive("2.1"))
    assert update_sources.main(["demo", "2.1"]) == 1
    assert sources.read_lock()["demo"].sha256 == SHA256
    write(served / UPSTREAM.replace("2.0", "2.1"), make_archive("2.1"))
    assert update_sources.main(["demo", "2.1"]) == 0
    assert resolve() == ("pinned", "2.1")


def test_archive_cannot_write_outside_its_directory(tmp_path: Path) -> None:
    source_archive.unpack(io.BytesIO(make_archive("1", "demo/../demo.h")), tmp_path / "inside")
    assert not list(tmp_path.rglob("demo.h"))


def test_debian_patches_are_applied_inside_a_git_checkout(tmp_path: Path) -> None:
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    root = tmp_path / "source"
    patch = b"diff --git a/a.c b/a.c\n--- a/a.c\n+++ b/a.c\n@@ -1 +1 @@\n-vulnerable\n+fixed\n"
    write(root / "a.c", b"vulnerable\n")
    write(root / "debian/patches/series", b"# unused.patch\nfix.patch\n")
    write(root / "debian/patches/fix.patch", patch)
    debian_packages._apply_patches(root)
    assert (root / "a.c").read_text() == "fixed\n"
    with pytest.raises(debian_packages.PackagesUnavailable, match="does not apply"):
        debian_packages._apply_patches(root)
