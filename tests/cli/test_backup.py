"""`ctl cluster backup`, `up --restore` and `up --adopt`. The drill runs the commands of the guide."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import signal
import ssl
from collections.abc import Callable
from http.client import HTTPSConnection
from pathlib import Path
from socket import create_connection

import pytest

from neuro.cli.main import main
from neuro.cluster.lifecycle.backup import read_backup
from neuro.kvstore.log.snapshot_format import encode_snapshot
from neuro.raft import Configuration, SnapshotMeta
from tests.cli.hosts import HOST, Host, find_tokens
from tests.support.certificate_files import write
from tests.support.https import resumes
from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.pebble import PROGRAMS, running_pebble
from tests.support.ports import reserve_port
from tests.support.recording_origin import RecordingOrigin, build_response
from tests.support.repository import ROOT

pytestmark = pytest.mark.real_deadlines


GUIDE = ROOT / "docs/guides/cluster/backup-and-recovery.md"
PASSWORD = "Basic dXNlcjpzZWNyZXQ="  # user:secret


def read_commands(heading: str) -> list[list[str]]:
    """Return the arguments of each `neurocache` command in the code blocks of a guide's section."""
    section = GUIDE.read_text().split(f"\n## {heading}\n")[1].split("\n#")[0]
    lines = re.findall(r"^ *neurocache (.*)$", section, re.MULTILINE)
    return [shlex.split(line, comments=True) for line in lines]


def visit(host: Host, root: Path, authorization: str = PASSWORD) -> tuple[int, bytes | None]:
    """Return the status and the certificate of an HTTPS request, or 0 without a valid one."""
    connection = HTTPSConnection(HOST, timeout=60)
    context = ssl.create_default_context(cafile=root)
    try:
        connection.sock = context.wrap_socket(create_connection(host.edge), server_hostname=HOST)
        certificate = connection.sock.getpeercert(binary_form=True)
        connection.request("GET", "/", headers={"Authorization": authorization})
        return connection.getresponse().status, certificate
    except OSError:
        return 0, None
    finally:
        connection.close()


def serve_page(origin: RecordingOrigin) -> None:
    origin.default = lambda request: request.send(
        build_response(b"page", b"Cache-Control: max-age=600")
    )


@pytest.mark.slow
@pytest.mark.needs(*PROGRAMS)
def test_drill_all_three_hosts_are_lost_and_https_is_served_again(
    new_host: Callable[[], Host], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = ([new_host() for _ in range(3)] for _ in range(2))
    (backups := tmp_path / "backups").mkdir()
    monkeypatch.chdir(backups)
    with RecordingOrigin() as origin:
        serve_page(origin)
        port = old[0].edge.port
        with running_pebble(tmp_path / "pebble", http_port=port, tls_port=port) as pebble:
            root = write(tmp_path / "root.pem", pebble.read_root())
            acme = [
                "--set",
                f"https.acme_directory={pebble.directory_url}",
                "--set",
                f"https.acme_ca_file={pebble.ca_file}",
            ]
            site = ["--site", f"{HOST}={origin.url}", "--address", "127.0.0.1"]
            for host, token in zip(
                old[1:], find_tokens(old[0].run("up", *site, *acme)), strict=True
            ):
                host.run("join", token)
            text = old[0].run("ctl", "config", "get") + '\n[site.access]\npassword_file = "users"\n'
            write(old[0].place / "users", b"user:secret\n").chmod(0o600)
            pushed = write(old[0].place / "site.toml", text.encode())
            old[0].run("ctl", "config", "push", str(pushed), "--canary", "0s")
            old[0].run("ctl", "put", "color", "blue")
            wait_until(lambda: visit(old[2], root)[0] == 200, "HTTPS")
            expected = visit(old[2], root)
        # The ACME server is gone, so only the backup has a certificate.

        for command in read_commands("Back up a cluster"):
            assert "ACME certificates: 1, KV keys: 1" in old[2].run(*command)
        (backup,) = backups.iterdir()
        assert backup.stat().st_mode & 0o777 == 0o600
        names = read_backup(backup).metadata.system.items("")
        assert {name.partition("/")[0] for name in names} == {"config", "account", "certificate"}
        for host in old:
            host.kill()
            shutil.rmtree(host.place)

        up, *joins, members, history = read_commands("Restore a cluster")
        tokens = find_tokens(new[0].run(*up, "--address", "127.0.0.1"))
        for host, token, (verb, _, *options) in zip(new[1:], tokens, joins, strict=True):
            host.run(verb, token, *options)
        assert new[1].run(*members).count("voter") == 3
        assert "active" in new[1].run(*history)
        for host in new:
            wait_until(lambda: visit(host, root) == expected, "HTTPS again")  # noqa: B023
            assert visit(host, root, "")[0] == 401
        assert new[2].run("ctl", "get", "color").strip() == "blue"
        assert "already running" in new[0].run(*up)
        assert "already node 2" in new[1].run(*up, code=1)

        check_removal(new, root)


def check_removal(hosts: list[Host], root: Path) -> None:
    """`members remove` names the secrets, and the removed host cannot resume new sessions."""
    first, second, leaving = hosts
    wait_until(lambda: resumes(first.edge, leaving.edge, HOST, root), "shared ticket keys")
    first.run("ctl", "ca", "issue", "--client", "deploy")
    said = first.run("ctl", "members", "remove", "3")
    for text in ("new CA", f"certificates for {HOST}", "ACME account", "in users", "of deploy"):
        assert text in said
    wait_until(lambda: not resumes(first.edge, leaving.edge, HOST, root), "new ticket keys")
    assert not resumes(leaving.edge, first.edge, HOST, root), "the old keys are gone"
    wait_until(lambda: resumes(first.edge, second.edge, HOST, root), "shared ticket keys")
    second.run("ctl", "purge", "--all")


@pytest.mark.slow
def test_node_started_with_serve_becomes_the_first_member(
    new_host: Callable[[], Host], capsys: pytest.CaptureFixture[str]
) -> None:
    first, second = new_host(), new_host()
    first.place.mkdir()
    with RecordingOrigin() as origin:
        serve_page(origin)
        site = f'[[site]]\n# The shop.\nhosts = ["{HOST}"]\norigins = ["{origin.url}"]\n'
        first.file.write_text(f'{site}[https]\ncertificates = "off"\n')
        at = first.words.index("--port")
        binds = ["--raft-bind", "127.0.0.1:0", "--client-bind", f"127.0.0.1:{first.port + 1}"]
        node = ServedNode(first.place, *first.words[:at], *first.words[at + 2 :], *binds)
        endpoints = ("--endpoints", binds[-1])
        adopt = ("up", "--adopt", "--address", "127.0.0.1")
        try:
            node.wait_until_ready()
            first.get("/page")
            first.run("ctl", "put", "color", "blue", *endpoints)
            said = first.run("ctl", "cluster", "backup", str(first.place / "backup"), *endpoints)
            assert "has no sites" not in said
            assert "stop it" in first.run(*adopt, code=1)
        finally:
            node.signal(signal.SIGTERM)
            node.wait()
        assert "--adopt" in first.up(origin.url, code=1)

        token, _ = find_tokens(first.run(*adopt))
        assert "; hit" in first.get("/page")
        assert "node 2 is a voter" in second.run("join", token)
        second.get("/other")
        assert "# The shop." in second.run("ctl", "config", "get")
        assert second.run("ctl", "get", "color").strip() == "blue"
        assert "already running" in first.run(*adopt)

    # A new cluster accepts only listed clients, even from its current CA.
    out = first.place / "clients"
    first.run("ctl", "ca", "issue", "--client", "app", "--out", str(out))
    tls = ",".join(str(out / f"client-app{end}") for end in ("-ca.pem", ".pem", ".key"))
    get = ["ctl", "get", "color", "--endpoints", f"127.0.0.1:{first.port + 1}", "--tls", tls]
    assert main(get) == 0
    first.run("ctl", "ca", "revoke", "--client", "app")
    assert main([*get, "--timeout", "1s"]) != 0
    capsys.readouterr()
    assert "omit the directory" in first.run(
        "ctl", "ca", "issue", str(first.place / "data/tls"), "--client", "app", code=2
    )


@pytest.mark.slow
def test_unusable_backup_is_rejected_before_anything_is_written(
    new_host: Callable[[], Host], tmp_path: Path
) -> None:
    source, target = new_host(), new_host()
    source.up("http://127.0.0.1:1")
    good, snapshot, cut = (tmp_path / name for name in ("good", "snapshot", "cut"))
    wait_until(lambda: "active" in source.run("ctl", "config", "history"), "the first revision")
    source.run("ctl", "cluster", "backup", str(good))
    meta = SnapshotMeta(1, 1, Configuration(voters=(1,)))
    snapshot.write_bytes(b"".join(encode_snapshot(meta, {}, [b"state"])))
    cut.write_bytes(good.read_bytes()[:-1])
    restore = ("up", "--address", "127.0.0.1", "--restore")
    for arguments, reason in {
        (str(cut),): "is corrupt",
        (str(snapshot),): "not a backup",
        (str(tmp_path / "missing"),): "cannot read",
        (str(good), "--site", "a.example=http://a"): "cannot set `--site`",
        (str(good), "--tls", "off"): "cannot set `https.certificates`",
    }.items():
        assert reason in target.run(*restore, *arguments, code=1)
    assert not target.place.exists()
    (target.place / "data").mkdir(parents=True)
    (target.place / "data/arena").touch()
    assert "not empty" in target.run(*restore, str(good), code=1)


@pytest.mark.slow
def test_adoption_with_flags_keeps_a_pushed_site(new_host: Callable[[], Host]) -> None:
    (host := new_host()).place.mkdir()
    with RecordingOrigin() as origin:
        serve_page(origin)
        site = f'[[site]]\nhosts = ["%s"]\norigins = ["{origin.url}"]\n'
        host.file.write_text(site % "old.test")
        at, flags = host.words.index("--port"), ("--site", f"flag.test={origin.url}")
        node = ServedNode(host.place, *host.words[:at], *host.words[at + 2 :], *flags)
        try:
            node.wait_until_ready()
            pushed = write(host.place / "site.toml", (site % HOST).encode())
            host.run("ctl", "config", "push", str(pushed), "--yes", "--admin", str(host.admin))
        finally:
            node.signal(signal.SIGTERM)
            node.wait()
        host.run("up", "--adopt", "--address", "127.0.0.1", *flags)
        wait_until(lambda: "flag.test" in host.run("ctl", "config", "get"), "the import")
        assert "old.test" not in host.run("ctl", "config", "get")
        host.get("/page")


@pytest.mark.slow
def test_single_node_is_restored_with_one_command_and_starts_as_before(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    site = '[[site]]\nhosts = ["*"]\n[[site.respond]]\nbody = "%s"\n'
    Path("neurocache.toml").write_text('node.id = 4\nnode.data_dir = "data"\n' + site % "first")
    Path("edit.toml").write_text(site % "edited")
    binds = ("--raft-bind", "127.0.0.1:0", "--client-bind", f"127.0.0.1:{reserve_port()}")
    endpoints = ("--endpoints", binds[-1], "--timeout=60s")

    def put_color(color: str) -> int:
        capsys.readouterr()
        assert not main(["ctl", "put", "color", color, "--json", *endpoints])
        return int(json.loads(capsys.readouterr().out)["revision"])

    with served(tmp_path, *binds) as node:
        admin = ("--admin", str(node.admin), "--timeout=60s")

        def is_imported() -> bool:
            main(["ctl", "config", "history", *admin])
            return "active" in capsys.readouterr().out

        wait_until(is_imported, "the first revision")
        assert not main(["ctl", "config", "push", "edit.toml", *admin])
        assert not main(["ctl", "put", "color", "blue", *endpoints])
        assert not main([*read_commands("Back up a cluster")[0], *endpoints])
        lost_revision = put_color("red")
        node.signal(signal.SIGTERM)
        node.wait()
    (restore,) = read_commands("Restore a single node")
    assert main(restore) == 1
    assert "already has a Raft log" in capsys.readouterr().err

    shutil.rmtree(tmp_path / "data")
    assert not main(restore)
    assert "as node 4. Start the node" in capsys.readouterr().out
    assert (tmp_path / "data").stat().st_mode & 0o777 == 0o700
    with served(tmp_path, *binds) as node:
        wait_until(lambda: request(node.edge, "GET", "/")[2] == b"edited", "the restored site")
        assert not main(["ctl", "get", "color", *endpoints])
        assert capsys.readouterr().out.strip() == "blue"
        assert put_color("green") > lost_revision
