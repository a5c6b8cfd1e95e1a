"""Apache's WebDAV module, tested with rclone and the litmus compliance suite."""

from __future__ import annotations

import base64
import hashlib
import random
import subprocess

import pytest

from tests.applications.harness import DEBIAN, PASSWORD, Site, is_revalidated, stop
from tests.support.node_process import wait_until

pytestmark = pytest.mark.slow

MODULES = "dav dav_fs auth_basic authn_core authn_file authz_user headers"
SERVER = """
DavLockDB {folder}/locks
<Location />
    Dav On
    DirectoryIndex disabled
    AuthType Basic
    AuthName files
    AuthUserFile {folder}/users
    Require valid-user
</Location>
<Location /alice/>
    Require user alice
</Location>
<Location /public/>
    Require method GET
    Require valid-user
</Location>
"""


def start(site: Site) -> subprocess.Popen[bytes]:
    digest = base64.b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode()
    site.write("users", f"alice:{{SHA}}{digest}\nbob:{{SHA}}{digest}\n")
    return site.start_apache(SERVER.format(folder=site.folder) + site.paste("apache")[0], MODULES)


def rclone(site: Site, *args: str) -> str:
    """Run rclone as the user alice."""
    program = DEBIAN / "usr/bin/rclone"
    return site.run(
        program,
        *("--config=", "--no-check-certificate", "--retries=1", *args),
        RCLONE_WEBDAV_URL=site.url,
        RCLONE_WEBDAV_USER="alice",
        RCLONE_WEBDAV_PASS=site.run(program, "--config=", "obscure", PASSWORD).strip(),
    )


def test_private_files_stay_private_and_public_ones_are_never_old(site: Site) -> None:
    server = start(site)
    site.write("mine/diary ü.txt", "diary text " * 500)
    (site.folder / "mine/large").write_bytes(random.Random(1).randbytes(40 << 20))
    rclone(site, "copy", "mine", ":webdav:alice")
    rclone(site, "check", "--download", "mine", ":webdav:alice")
    for file in (site.folder / "mine").iterdir():
        assert (site.www / "alice" / file.name).read_bytes() == file.read_bytes()
    bob = "Basic " + base64.b64encode(f"bob:{PASSWORD}".encode()).decode()
    for headers in ({}, {"authorization": bob}):
        assert {
            response.status_code for response in site.visit("/alice/diary ü.txt", **headers)
        } == {401}

    # Editors save by moving a new file over the old one. Then a directory is moved.
    for source, target in (("new/a.txt", "public/notes/a.txt"), ("new", "public/notes")) * 2:
        text = f"{random.random()} " * 500
        site.write("draft/a.txt", text)
        rclone(site, "copy", "draft", ":webdav:new")
        rclone(site, "moveto", "--ignore-times", f":webdav:{source}", f":webdav:{target}")
        assert (site.www / "public/notes/a.txt").read_text() == text
        assert {response.text for response in site.visit("/public/notes/a.txt")} == {text}
    # Apache gives a file a different ETag during its first second.
    wait_until(lambda: all(map(is_revalidated, site.visit("/public/notes/a.txt"))), "304 for all")
    rclone(site, "purge", ":webdav:public/notes")
    assert not (site.www / "public/notes").exists()
    assert {response.status_code for response in site.visit("/public/notes/a.txt")} == {404}

    rclone(site, "copy", "draft", ":webdav:public")
    site.visit("/public/a.txt")
    stop(server)
    assert site.fetch("/public/a.txt").status_code == 200
    site.purge_by_hand()
    assert site.fetch("/public/a.txt").status_code == 502


def test_litmus_results_are_the_same_with_and_without_the_node(site: Site) -> None:
    start(site)

    def examine(url: str) -> list[str]:
        said = site.run(
            *(DEBIAN / "usr/bin/litmus", "--keep-going", url, "alice", PASSWORD),
            TESTROOT=str(DEBIAN / "usr/libexec/litmus"),
            HTDOCS=str(DEBIAN / "usr/share/litmus/htdocs"),
        )
        return [line for line in said.splitlines() if "summary" in line or "WARNING" in line]

    alone = examine(f"http://127.0.0.1:{site.port}/")
    assert "".join(alone).count("summary") == 5
    assert examine(f"http://{site.host}/") == alone
