"""Only a node's own settings permit a directory, and its server can read nothing else."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from neuro.config.load import load_config
from neuro.config.revision import Revision
from neuro.errors import ConfigError
from tests.edge.files.trees import point, write
from tests.support.revisions import (
    HOST,
    get_page,
    push_config,
    revision_cluster,
    site_table,
    start_with_revision,
)

PROBE = """
import fcntl, os, socket
from neuro.util.sandbox import enter_file_sandbox
parent, unconnected = os.getppid(), socket.socket(type=socket.SOCK_DGRAM)
enter_file_sandbox(os.open("www", os.O_PATH))
for name, act in dict(
    inside=lambda: open("www/file"),
    outside=lambda: open("/etc/passwd"),
    reopen=lambda: open(f"/proc/self/fd/{os.open('/etc/passwd', os.O_PATH)}"),
    parent=lambda: open(f"/proc/{parent}/environ"),
    write=lambda: open("www/file", "a"),
    truncate=lambda: os.open("www/file", os.O_TRUNC),
    delete=lambda: os.unlink("www/file"),
    chmod=lambda: os.chmod("www/file", 0o777),
    socket=lambda: socket.socket(socket.AF_UNIX),
    connect=lambda: unconnected.connect((b"127.0.0.1", 9)),
    fork=os.fork,
    execute=lambda: os.execv("/bin/false", ["false"]),
    signal=lambda: os.kill(parent, 0),
    sigio=lambda: fcntl.fcntl(unconnected, fcntl.F_SETOWN, parent),
).items():
    try:
        act()
        print(name)
    except PermissionError:
        pass
"""


def test_sandbox_allows_only_reading_the_directory(tmp_path: Path) -> None:
    write(tmp_path / "www/file", "")
    assert subprocess.check_output([sys.executable, "-c", PROBE], cwd=tmp_path) == b"inside\n"


def test_sandbox_fails_without_landlock() -> None:
    code = "from neuro.util import sandbox as s; s._LANDLOCK_CREATE_RULESET = -1; s.enter_file_sandbox(0)"
    ended = subprocess.run([sys.executable, "-c", code], capture_output=True, check=False)
    assert b"cannot confine the file server" in ended.stderr


@pytest.mark.parametrize(
    ("origins", "error"),
    [
        ('"file://@-other"', "not permitted"),
        ('"file://@/%2e%2e/other"', "not permitted"),
        ('"file://@/link"', "not permitted"),
        ('"file://@/.git"', "not permitted"),
        ('"file://@/state"', "would publish"),
        ('"file://@/state/data/tls"', "would publish"),
        ('"file://@/etc"', "would publish"),
        ('"file://@/secrets"', "would publish"),
        ('"file://www"', "absolute path"),
        ('"file://@/%00"', "absolute path"),
        ('{ url = "file://@/www", fallback = "/../a" }', "invalid `fallback`"),
        ('{ url = "http://a", fallback = "/a" }', "requires a `file://`"),
        pytest.param(",".join(f'"file://@/{n}"' for n in range(33)), "limit of 32", id="many"),
    ],
)
def test_directory_is_rejected(tmp_path: Path, origins: str, error: str) -> None:
    point(tmp_path / "link", Path("/etc"))
    write(tmp_path / "secrets/token", "t" * 40).chmod(0o600)
    text = 'node = { directories = ["@"], data_dir = "@/state/data" }\n'
    text += (
        f'objects.token_file = "@/secrets/token"\n[[site]]\nhosts = ["*"]\norigins = [{origins}]'
    )
    file = write(tmp_path / "etc/node.toml", text.replace("@", str(tmp_path)))
    with pytest.raises(ConfigError) as raised:
        load_config({}, {}, config_file=file)
    assert error in str(raised.value.faults)


def test_revision_needs_an_existing_directory_that_the_node_permits(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def site(directory: Path | str) -> str:
        return f'[[site]]\nhosts = ["{HOST}"]\norigins = ["file://{directory}"]\n'

    www = write(tmp_path / "www/index.html", "public").parent
    with revision_cluster(
        tmp_path, 1, node_args=lambda _: ("--set", f"node.directories={www}")
    ) as cluster:
        start_with_revision(cluster, site_table(cluster.origin))
        for text, error in (
            (site("/etc"), "not permitted"),
            ('origin.url = "file:///etc"', "not permitted"),
            ('node.directories = ["/etc"]\n' + site("/etc"), "node.directories"),
            (site(www / "missing"), "No such file"),
        ):
            assert push_config(cluster, 1, text) != 0
            assert error in "".join(capsys.readouterr())
        assert push_config(cluster, 1, site(www), "--canary", "0s") == 0
        assert get_page(cluster, 1, "/") == (200, "public")


def test_revision_cannot_publish_a_secret_by_dropping_its_site(tmp_path: Path) -> None:
    write(tmp_path / "www/users", "user:long-password").chmod(0o600)
    site = '[[site]]\nhosts = ["*"]\norigins = ["%s"]\n'
    own = f'node.directories = ["www"]\n{site % "http://a"}access.password_file = "www/users"'
    flags = {"--data": str(tmp_path / "data")}
    loaded = load_config(flags, {}, config_file=write(tmp_path / "node.toml", own))
    shared = Revision(site % f"file://{tmp_path}/www").to_shared_text(tmp_path, "revision 2")
    faults = loaded.with_shared(shared).list_dependencies().find_faults()
    assert "would publish" in str(faults)
