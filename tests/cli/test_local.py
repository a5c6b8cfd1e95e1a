"""`doctor` and `config` on a host without a running node."""

from __future__ import annotations

import io
import json
import os
import re
import socket
import tarfile
import tomllib
from pathlib import Path

import pytest

from neuro.cli import admin_client, exit_codes
from neuro.cli.local import config_loading, doctor_checks
from neuro.cli.local.config import render_all_options
from neuro.cli.local.doctor import Redactor
from neuro.cli.local.doctor_checks import check_certificates, check_https
from neuro.cli.main import main
from neuro.config import OPTIONS, load_config
from neuro.config.data_files import REVISION
from neuro.config.revision import Revision, SavedRevision
from neuro.config.sites.recipes import RECIPES
from tests.support.certificate_files import issue, write
from tests.support.node_process import served
from tests.support.ports import reserve_port
from tests.support.recording_origin import RecordingOrigin
from tests.support.repository import ROOT


@pytest.fixture(autouse=True)
def _own_home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    # For root, the default data directory does not depend on HOME.
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(name, raising=False)


def free_ports() -> list[str]:
    flags = ("--edge", "--admin", "--client-bind", "--raft-bind")
    return [word for flag in flags for word in (flag, f"127.0.0.1:{reserve_port()}")]


def run(capsys: pytest.CaptureFixture[str], *args: str) -> tuple[int, str]:
    code = main(args)
    return code, capsys.readouterr().out


def test_doctor_reports_problems_and_fixes(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    args = ["doctor", "--data", str(tmp_path / "data"), *free_ports()]
    closed = f"http://127.0.0.1:{reserve_port()}"
    code, text = run(capsys, *args, "--origin", closed, "--json")
    found = {finding["subject"]: finding for finding in json.loads(text)}
    assert code == exit_codes.FAILED
    assert found["origin"]["level"] == "fail"
    assert closed in found["origin"]["fix"]
    with RecordingOrigin() as origin:
        code, text = run(capsys, *args, "--origin", origin.url)
    assert code == exit_codes.OK, text
    assert re.search(r"^ok +origin +", text, re.MULTILINE)


def test_doctor_does_not_advise_restricting_a_shared_directory(tmp_path: Path) -> None:
    for mode, fix in ((0o1777, f"--data {tmp_path}/neurocache"), (0o755, f"chmod 700 {tmp_path}")):
        tmp_path.chmod(mode)
        config = load_config({"--data": str(tmp_path)}, {}, directory=tmp_path).config
        (found,) = (row for row in doctor_checks.check_data(config) if row.level == "warn")
        assert fix in found.fix


def test_doctor_names_the_process_that_holds_the_port(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    args = ["doctor", "--json", "--data", str(tmp_path), *free_ports()]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        code, text = run(capsys, *args, "--edge", f"127.0.0.1:{port}")
    (finding,) = (row for row in json.loads(text) if row["subject"] == f"port {port}")
    assert code == exit_codes.FAILED
    assert f"pid {os.getpid()} " in finding["text"]
    assert "--edge" in finding["fix"]


def test_doctor_counts_open_files_as_the_node_does(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A tunnel has a second connection, to the origin."""
    monkeypatch.setattr("resource.getrlimit", lambda _: (23_000, 23_000))
    args = ["doctor", "--data", str(tmp_path), *free_ports()]
    assert "LimitNOFILE=49152" in run(capsys, *args)[1]
    args += ["--set", "origin.connections_max=1000"]
    assert "LimitNOFILE=26624" in run(capsys, *args, "--set", "edge.tunnels_max=4096")[1]
    assert (
        "sufficient for all connections" in run(capsys, *args, "--set", "edge.tunnels_max=100")[1]
    )


def test_doctor_lists_each_configuration_error(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    (tmp_path / "neurocache.toml").write_text("[node]\nid = 0\nmemroy = '1GiB'\n")
    code, text = run(capsys, "doctor")
    assert code == exit_codes.FAILED
    assert [line.split()[2] for line in text.splitlines() if line.startswith("fail")] == [
        "neurocache.toml:2:",
        "neurocache.toml:3:",
    ]


def test_doctor_checks_site_certificates(tmp_path: Path) -> None:
    good = issue("a", names=("a.test",))
    late = issue("b", names=("b.test",), days=0.1)
    over = issue("c", names=("c.test",), days=-3)
    for at, each in enumerate((good, late, over)):
        write(tmp_path / f"{at}.pem", each.pem, each.key_pem())
    config = load_config({"--tls": str(tmp_path)}, {}).config
    assert [finding.level for finding in check_https(config)] == ["ok", "warn", "fail"]
    write(tmp_path / "3.pem", b"nothing")
    assert [finding.level for finding in check_https(config)] == ["fail"]


def test_doctor_checks_member_certificates(tmp_path: Path) -> None:
    write(tmp_path / "ca.pem", issue("ca", is_authority=True).pem)
    own = issue("node-1", days=0.1)
    write(tmp_path / "own.key", own.key_pem())
    write(tmp_path / "own.pem", own.pem)
    args = {
        "cluster.tls_ca_file": "ca.pem",
        "cluster.tls_certificate_file": "own.pem",
        "cluster.tls_key_file": "own.key",
    }
    config = load_config(args, {}, directory=tmp_path).config
    for text, levels in (
        (own.pem, ["warn", "ok"]),
        (issue("node-1", days=-3).pem, ["fail", "ok"]),
        (b"nothing", ["fail", "ok"]),
    ):
        write(tmp_path / "own.pem", text)
        assert [finding.level for finding in check_certificates(config)] == levels


def test_doctor_shows_the_acme_server_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    facts = {"name": "a.test", "has_certificate": False, "failures": 1}
    rows = [{**facts, "reason": "no such name", "next_try_at": "2030-01-01T00:00:00Z"}]
    document = json.dumps({"https": {"acme": rows}}).encode()
    monkeypatch.setattr(admin_client, "fetch", lambda *_, **__: (200, document))
    config = load_config({"--tls": "acme", "https.names": "a.example.org"}, {}).config
    (finding,) = check_https(config)
    assert finding.level == "fail"
    assert "no such name" in finding.text


@pytest.mark.parametrize(
    ("versions", "silent_s", "levels"),
    [
        ((2, 2, 2), 0, ["ok", "ok"]),
        ((2, 1, 2), 0, ["ok", "warn"]),
        ((2, 2, 2), 37, ["warn", "warn", "ok"]),
        ((2,), None, []),
    ],
)
def test_doctor_names_members_that_are_silent_or_run_an_older_build(
    versions: tuple[int, ...],
    silent_s: float | None,
    levels: list[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    members = [{"node": node, "version": known} for node, known in enumerate(versions, 1)]
    health = [{"node": node, "state": "up"} for node in range(1, len(versions) + 1)]
    if silent_s:
        health[1] |= {"state": "down", "last_seen_s": silent_s}
    document = json.dumps({"members": health, "store": {"members": members}}).encode()
    monkeypatch.setattr(admin_client, "fetch", lambda *_, **__: (200, document))
    found = list(doctor_checks.check_members(load_config({}, {}).config))
    assert [finding.level for finding in found] == levels
    assert all("node 2" in finding.text for finding in found[1:] if finding.level == "warn")


def test_doctor_counts_a_draining_member_as_running(monkeypatch: pytest.MonkeyPatch) -> None:
    members = [{"node": 1, "state": "up"}, {"node": 2, "state": "draining"}]
    document = json.dumps({"members": members, "store": None}).encode()
    monkeypatch.setattr(admin_client, "fetch", lambda *_, **__: (200, document))
    found = doctor_checks.check_members(load_config({}, {}).config)
    assert [finding.text for finding in found] == ["2 of 2 members are up", "node 2 is draining"]


def test_bug_report_is_anonymized(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    args = ["--data", str(tmp_path / "data"), *free_ports(), "--origin", "http://shop.secret.test"]
    args += ["--trusted-proxies", "203.0.113.7", "--cache-size", "96MiB"]
    Path("neurocache.toml").write_text(
        "[[site]]\nhosts = ['edge.secret.test']\norigins = ['http://secretbox:3000']\n"
        "[[site.request_headers]]\nset = { X-Api-Key = 'secret-of-the-origin' }\n"
    )
    run(capsys, "doctor", "--bundle", "report.tar.gz", *args)
    archive = Path("report.tar.gz")
    assert archive.stat().st_mode & 0o077 == 0
    with tarfile.open(archive) as opened:
        texts = {
            member.name.partition("/")[2]: (opened.extractfile(member) or io.BytesIO()).read()
            for member in opened
        }
    assert set(texts) == {
        *("system.txt", "doctor.json", "configuration.txt", "status.json", "metrics.txt")
    }
    everything = b"".join(texts.values()).decode()
    assert "node.cache_size = 96MiB" in everything
    assert not re.search(rf"secret|203\.0|{re.escape(str(tmp_path))}", everything)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("GET http://u:p@a.example.org/x?token=1 HTTP", "GET http://REMOVED@host-1/x?REMOVED HTTP"),
        ("10.1.2.3 and 10.1.2.3, then 2001:db8::1", "host-1 and host-1, then host-2"),
        ("Authorization: Bearer abc.def", "Authorization: Bearer REMOVED"),
        ("127.0.0.1:8080 runs 0.1.0 at 12.5 %", "127.0.0.1:8080 runs 0.1.0 at 12.5 %"),
        ("origin.example.org, cache.shop.test, Shop.example.md", "host-1, host-2, host-3"),
        ("/etc/ssl/example.org.pem beside fullchain.pem", "/etc/ssl/host-1 beside fullchain.pem"),
        (
            "http://backend:3000 and http://localhost:80",
            "http://host-1:3000 and http://localhost:80",
        ),
        ("fd00::5 and fe80::1:2, ::1", "host-1 and host-2, ::1"),
        ("edge.bind = 0.0.0.0:80", "edge.bind = 0.0.0.0:80"),
    ],
)
def test_names_become_numbers(text: str, expected: str) -> None:
    assert Redactor().clean(text) == expected


def test_doctor_lists_paths(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    (tmp_path / "neurocache.toml").write_text("[node]\ndata_dir = 'here'\n")
    (tmp_path / "here").mkdir(mode=0o700)
    _, text = run(capsys, "doctor", "--json", *free_ports())
    paths = {row["subject"]: row["text"] for row in json.loads(text)}
    assert paths["configuration"] == str(tmp_path / "neurocache.toml")
    assert paths["data directory"] == str(tmp_path / "here")
    assert paths["token file"] == f"{tmp_path / 'here' / 'token'} (not found)"


def test_init_file_is_valid_commented_and_uncommented(tmp_path: Path) -> None:
    text = render_all_options({})
    assert tomllib.loads(text) == {section: {} for section in {o.section for o in OPTIONS}}
    values = {
        line.removeprefix("# ")
        for line in text.splitlines()
        if re.match(r"# [a-z_]+ = (\"[^\"]+\"|\d+|true|false)$", line)
    }
    assert len(values) > len(OPTIONS) / 2
    plain = [line.removeprefix("# ") for line in text.splitlines()]
    kept = [line for line in plain if line.startswith("[") or line in values]
    file = tmp_path / "all.toml"
    file.write_text("\n".join(kept))
    loaded = load_config({}, {}, config_file=file)
    differing = [
        value.option.path
        for value, default in zip(loaded.values, load_config({}, {}).values, strict=True)
        if value.value != default.value
    ]
    assert loaded.config.node.memory_bytes == loaded.config.node.cache_size_bytes, "all of it"
    differing.remove("node.memory")
    assert set(differing) <= {"origin.url", "log.access_file"}, "these have no default"


@pytest.mark.slow
def test_config_init_keeps_the_sites_of_the_running_node(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    with served(tmp_path, "--site", "a.test,b.test=http://127.0.0.1:9") as node:
        admin = f"--admin={node.admin}"
        assert "a.test" not in run(capsys, "config", "init", "-", admin)[1]
        assert run(capsys, "config", "init", "mine.toml", "--from-node", admin)[0] == 0
    sites = tomllib.loads(Path("mine.toml").read_text())["site"]
    assert sites == [{"hosts": ["a.test", "b.test"], "origins": ["http://127.0.0.1:9"]}]


@pytest.mark.parametrize(
    ("flags", "first_line"),
    [
        ("", "[node]"),
        ("--origin http://127.0.0.1:9", "[origin]"),
        ("--site a.test=127.0.0.1:9", "[[site]]"),
        ("--for wordpress --origin http://127.0.0.1:9", "[[site]]"),
    ],
)
def test_config_init_writes_a_short_file_that_starts_with_the_site(
    capsys: pytest.CaptureFixture[str], flags: str, first_line: str
) -> None:
    assert run(capsys, "config", "init", *flags.split(), "--memory=64MiB")[0] == exit_codes.OK
    lines = Path("neurocache.toml").read_text().splitlines()
    assert len(lines) <= 30
    assert next(line for line in lines if line.startswith("[")) == first_line
    assert run(capsys, "config", "validate")[0] == exit_codes.OK


def test_config_show_expands_a_recipe_only_on_request(capsys: pytest.CaptureFixture[str]) -> None:
    site = '[[site]]\nhosts = ["*"]\norigins = ["http://127.0.0.1:9"]\nrecipe = "website"\n'
    Path("neurocache.toml").write_text(site + "predictive_delivery = false\ncors.origins = ['*']\n")
    names = [line.split()[0] for line in run(capsys, "config", "show")[1].splitlines()[1:]]
    assert {name.removeprefix("site.default.") for name in names} <= {
        *("hosts", "origins", "recipe", "predictive_delivery", "cors.origins")
    }
    assert "site.default.cors.origins" in names
    text = run(capsys, "config", "show", "--effective")[1]
    assert "recipe website:" in text
    assert len(next(line for line in text.splitlines() if "node.insecure" in line)) <= 100


def test_config_init_does_not_warn_about_the_saved_revision(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    site = '[[site]]\nhosts = ["*"]\norigins = ["http://127.0.0.1:9"]\nrecipe = "website"\n'
    (saved := tmp_path / REVISION.pattern).parent.mkdir()
    saved.write_bytes(SavedRevision(1, 0, Revision(site).to_bytes()).to_bytes())
    args = ("--data", str(tmp_path), "--origin", "http://127.0.0.1:9", *free_ports())
    main(["config", "show", *args])
    assert "saved revision" in capsys.readouterr().err
    assert main(["config", "init", "-", "--for", "ghost", *args]) == exit_codes.OK
    assert "saved revision" not in capsys.readouterr().err


def test_config_init_reads_nothing_of_another_node(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = ("config", "init", "-", "--all", "--cache-size=1GiB")
    on_a_new_host = run(capsys, *command)
    saved = tmp_path / "share/neurocache/node-1" / REVISION.pattern
    saved.parent.mkdir(parents=True)
    revision = Revision('[origin]\nurl = "http://other.test"\n')
    saved.write_bytes(SavedRevision(1, 0, revision.to_bytes()).to_bytes())
    assert "other.test" in run(capsys, "config", "show")[1]
    monkeypatch.setattr(config_loading, "find_local_node", lambda port: pytest.fail(f"read {port}"))
    assert run(capsys, *command) == on_a_new_host


def test_config_init_keeps_what_was_given(capsys: pytest.CaptureFixture[str]) -> None:
    admin = f"127.0.0.1:{reserve_port()}"
    args = ("--admin", admin, "--origin", "http://127.0.0.1:9", "--threads", "2", "--memory=1GiB")
    assert run(capsys, "config", "init", "mine.toml", *args)[0] == exit_codes.OK
    sections = tomllib.loads(Path("mine.toml").read_text())
    assert {name: keys for name, keys in sections.items() if keys} == {
        "node": {"memory": "1GiB"},
        "edge": {"threads": 2},
        "origin": {"url": "http://127.0.0.1:9"},
        "admin": {"bind": admin},
    }
    assert run(capsys, "config", "init", "--nonsense")[0] == exit_codes.USAGE


@pytest.mark.slow
@pytest.mark.parametrize("name", RECIPES)
def test_a_recipe_s_page_shows_the_lines_that_config_init_writes(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    # No node listens on this port.
    monkeypatch.setenv("NEUROCACHE_ADMIN", f"127.0.0.1:{reserve_port()}")
    assert run(capsys, "config", "init", "--for", name)[0] == exit_codes.OK
    page = (ROOT / f"docs/recipes/{name}.md").read_text()
    written, sizes = Path("neurocache.toml").read_text().split("\n[node]\n")
    assert tomllib.loads(sizes).keys() == {"cache_size", "memory"}
    assert f"```toml\n{written}```" in page, f"paste `neurocache config init - --for {name}`"
    Path("s3.credentials").write_text("aws_access_key_id = a\naws_secret_access_key = b\n")
    assert run(capsys, "config", "validate")[0] == exit_codes.OK
    assert name in run(capsys, "config", "init", "--help")[1]
    assert (ROOT / f"tests/applications/test_{name}.py").exists()


def test_a_recipe_keeps_what_was_given(capsys: pytest.CaptureFixture[str]) -> None:
    admin = f"127.0.0.1:{reserve_port()}"
    args = (
        "--admin",
        admin,
        "--origin",
        "https://127.0.0.1:9",
        "--set",
        "origin.host=example.org",
        "--set",
        "admin.purge_from=10.0.0.5",
    )
    assert run(capsys, "config", "init", "--for", "wordpress", *args)[0] == exit_codes.OK
    tables = tomllib.loads(Path("neurocache.toml").read_text())
    (site,) = tables.pop("site")
    assert (site["origins"], site["origin_host"]) == (["https://127.0.0.1:9"], "example.org")
    assert tables.pop("node").keys() == {"cache_size", "memory"}
    assert tables == {"admin": {"bind": admin, "purge_from": "10.0.0.5/32"}}
    assert run(capsys, "config", "validate")[0] == exit_codes.OK
    assert run(capsys, "config", "init", "-", "--for", "drupal")[0] == exit_codes.USAGE


def test_config_init_never_replaces_a_file(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(capsys, "config", "init")[0] == exit_codes.OK
    Path("neurocache.toml").write_text("[node]\nid = 3\n")
    assert run(capsys, "config", "init")[0] == exit_codes.FAILED
    assert run(capsys, "config", "show")[1].splitlines()[-1].split() == [
        *("node.id", "3", "neurocache.toml:2")
    ]
    code, text = run(capsys, "config", "show", "--effective", "--json")
    assert code == exit_codes.OK
    assert json.loads(text)["admin.bind"] == {"value": "127.0.0.1:9003", "source": "default"}
    assert run(capsys, "config", "validate", "neurocache.toml")[0] == exit_codes.OK
    assert run(capsys, "config", "validate", "missing.toml")[0] == exit_codes.USAGE
