"""A package mirror behind nginx, with apt and pip as clients."""

from __future__ import annotations

import email.utils
import gzip
import hashlib
import os
import random
import sys
import time
import zipfile

import pytest

from tests.applications.harness import Site, stop

pytestmark = pytest.mark.slow

CONTENT = random.Random(1).randbytes(3 << 20)
"""Package content. The clients only download it and verify its hash."""
LONG_AGO_S = 1_600_000_000
"""Old enough that heuristic freshness would keep serving the old index."""


def publish(site: Site, version: int) -> None:
    """Publish a new version of one package for both clients."""
    package = f"pool/main/g++_{version}~rc1_all.deb"
    index = f"Package: g++\nVersion: {version}\nArchitecture: all\nFilename: {package}\n"
    index += f"Size: {len(CONTENT)}\nSHA256: {hashlib.sha256(CONTENT).hexdigest()}\n"
    packed, name = gzip.compress(index.encode()), "main/binary-all/Packages"
    release = (
        f"Suite: stable\nComponents: main\nDate: {email.utils.formatdate(usegmt=True)}\nSHA256:\n"
    )
    for data, end in ((index.encode(), ""), (packed, ".gz")):
        release += f" {hashlib.sha256(data).hexdigest()} {len(data)} {name}{end}\n"
    site.write(f"www/debian/{package}", "").write_bytes(CONTENT)
    site.write(f"www/debian/dists/stable/{name}.gz", "").write_bytes(packed)
    site.write("www/debian/dists/stable/Release", release)

    wheel = site.write(f"www/packages/tool-{version}-py3-none-any.whl", "")
    with zipfile.ZipFile(wheel, "w") as archive:
        about = f"Metadata-Version: 2.1\nName: tool\nVersion: {version}\n"
        archive.writestr(f"tool-{version}.dist-info/METADATA", about)
        archive.writestr(f"tool-{version}.dist-info/WHEEL", "Wheel-Version: 1.0\n")
    link = f"/packages/{wheel.name}#sha256={hashlib.sha256(wheel.read_bytes()).hexdigest()}"
    site.write("www/simple/tool/index.html", f'<!DOCTYPE html><a href="{link}">{wheel.name}</a>')
    for file in site.www.rglob("*"):
        os.utime(file, (LONG_AGO_S + version,) * 2)


def fetch(site: Site, machine: str) -> list[str]:
    """Return the files that apt and pip download on a host with an empty cache."""
    home = site.folder / machine
    site.write(
        f"{machine}/etc/sources.list",
        f"deb [trusted=yes arch=all] http://{site.host}/debian stable main",
    )
    (home / "lists/partial").mkdir(parents=True, exist_ok=True)
    settings = site.write(
        f"{machine}/apt.conf",
        f'Dir::Etc "{home}/etc"; Dir::State "{home}"; Dir::State::status "/dev/null"; '
        f'Dir::Cache "{home}"; APT::Sandbox::User "root"; Acquire::Retries "0";',
    )
    for args in (("update", "--error-on=any"), ("download", "g++")):
        site.run("apt-get", *args, APT_CONFIG=str(settings))
    pip = (sys.executable, "-m", "pip", "--isolated", "--disable-pip-version-check", "download")
    index = f"http://{site.host}/simple/"
    site.run(*pip, "--no-cache-dir", "-i", index, "tool", PIP_CONFIG_FILE=os.devnull)
    files = sorted([*site.folder.glob("*.deb"), *site.folder.glob("*.whl")])
    for file in files:
        file.unlink()
    return [file.name for file in files]


@pytest.mark.needs("nginx", "apt-get")
def test_a_package_leaves_the_mirror_once_and_a_new_version_is_seen_at_once(site: Site) -> None:
    publish(site, 1)
    mirror = site.start_nginx()
    assert fetch(site, "first") == ["g++_1_all.deb", "tool-1-py3-none-any.whl"]
    publish(site, 2)
    newest = ["g++_2_all.deb", "tool-2-py3-none-any.whl"]
    assert fetch(site, "first") == newest
    site.sent()
    time.sleep(1.1)  # The recipe caches a 404 for 1 s.
    assert fetch(site, "second") == newest
    sent = site.sent()
    assert {status for status, _, _ in sent} == {304, 404}, sent
    assert not [path for _, _, path in sent if path.endswith((".deb", ".whl"))]

    stop(mirror)
    assert fetch(site, "third") == newest
    package = "/debian/pool/main/g%2b%2b_2%7erc1_all.deb"
    assert site.fetch(package).content == CONTENT
    site.purge_by_hand()
    assert site.fetch(package).status_code == 502
