"""The configuration loader: precedence of sources, and errors with their locations."""

from __future__ import annotations

from pathlib import Path

import pytest

from generators.configuration import render_reference
from neuro.config import OPTIONS, load_config
from neuro.config.secret import read_secret
from neuro.config.sections.https import select_acme_names
from neuro.config.sections.node import default_data_home
from neuro.errors import ConfigError
from neuro.util.units import Address
from tests.support.repository import ROOT

PAGE = ROOT / "docs" / "reference" / "configuration.md"


def errors_of(
    directory: Path,
    text: str | None = None,
    flags: dict[str, str] | None = None,
    environ: dict[str, str] | None = None,
) -> tuple[str, ...]:
    if text is not None:
        (directory / "neurocache.toml").write_text(text, encoding="utf-8")
    with pytest.raises(ConfigError) as caught:
        load_config(flags or {}, environ or {}, directory=directory)
    return caught.value.faults


def test_rules_without_a_site_are_for_the_origin(tmp_path: Path) -> None:
    rules = '[site.key]\nquery_sort = true\n[[site.ttl]]\npath = ["/*"]\nttl = "1m"\n'
    (fault,) = errors_of(tmp_path, rules)
    assert "`--origin URL`" in fault
    flags = {"--origin": "http://10.0.0.5:8000"}
    (site,) = load_config(flags, {}, directory=tmp_path).config.sites
    assert [origin.url for origin in site.origins] == ["http://10.0.0.5:8000"]
    assert (site.is_default, site.key.query_sort, site.ttl[0].ttl_ms) == (True, True, 60_000)
    (fault,) = errors_of(tmp_path, rules.replace("1m", "soon"), flags)
    assert fault.startswith("neurocache.toml:5: site.ttl[1].ttl: ")
    (fault,) = errors_of(tmp_path, '[site]\nhosts = ["example.org"]\n' + rules, flags)
    assert "write `[[site]]`" in fault, "rules for one host must not become those of all"


@pytest.mark.parametrize("server", ["acme-v02", "acme-staging-v02"])
def test_lets_encrypt_is_not_used_for_a_private_name(tmp_path: Path, server: str) -> None:
    names = "app.internal,localhost,*.a.test,nas,10.0.0.1,::1,example.org"
    flags = {"--tls": "acme", "https.names": names}
    flags["https.acme_directory"] = f"https://{server}.api.letsencrypt.org/directory"
    https = load_config(flags, {}, directory=tmp_path).config.https
    assert select_acme_names(https.names, https.acme_directory) == ("example.org",)


@pytest.mark.parametrize(
    ("scheme", "said"), [("fcgi", "FastCGI is not supported"), ("grpc", "gRPC is not supported")]
)
def test_unknown_protocol_is_reported(tmp_path: Path, scheme: str, said: str) -> None:
    (fault,) = errors_of(tmp_path, flags={"--origin": f"{scheme}://127.0.0.1:9000"})
    assert said in fault


def test_nothing_set_gives_a_working_node_on_loopback(tmp_path: Path) -> None:
    config = load_config({}, {}, directory=tmp_path).config
    assert config.edge.bind == Address("127.0.0.1", 8080)
    assert config.admin.bind == Address("127.0.0.1", 9001)
    assert config.node.cache_size_bytes >= 8 << 20
    assert config.node.memory_bytes is None
    assert config.cache.object_bytes_max == config.node.cache_size_bytes // 4
    assert config.origin.url is None


def test_the_node_id_moves_the_default_ports_and_directory(tmp_path: Path) -> None:
    config = load_config({"--id": "3"}, {}, directory=tmp_path).config
    assert (config.edge.bind.port, config.admin.bind.port) == (8082, 9003)
    assert config.node.data_dir.parts[-2:] == ("neurocache", "node-3")


@pytest.mark.parametrize(
    ("environ", "home"),
    [
        ({"STATE_DIRECTORY": "/srv/state:/srv/other", "XDG_DATA_HOME": "/x"}, "/srv/state"),
        ({"XDG_DATA_HOME": "/x", "HOME": "/h"}, "/x/neurocache"),
        ({"XDG_DATA_HOME": "relative", "HOME": "/h"}, "/h/.local/share/neurocache"),
    ],
)
def test_data_directory_is_independent_of_the_working_directory(
    environ: dict[str, str], home: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    assert str(default_data_home(environ)) == home
    monkeypatch.setattr("os.geteuid", lambda: 0)
    assert str(default_data_home({"HOME": "/root"})) == "/var/lib/neurocache"


def test_flags_win_over_environment_over_file_over_default(tmp_path: Path) -> None:
    (tmp_path / "neurocache.toml").write_text(
        '[node]\nid = 2\nmemory = "16MiB"\n[edge]\nthreads = 3\n', encoding="utf-8"
    )
    environ = {"NEUROCACHE_ID": "4", "NEUROCACHE_MEMORY": "32MiB"}
    loaded = load_config({"--id": "5"}, environ, directory=tmp_path)
    sources = {value.option.path: value.source for value in loaded.values}
    assert loaded.config.node.id == 5
    assert loaded.config.node.memory_bytes == 32 << 20
    assert loaded.config.edge.threads == 3
    assert sources["node.id"] == "--id"
    assert sources["node.memory"] == "NEUROCACHE_MEMORY"
    assert sources["edge.threads"] == "neurocache.toml:5"
    assert sources["log.level"] == "default"


def test_all_errors_are_reported_with_their_lines(tmp_path: Path) -> None:
    faults = errors_of(
        tmp_path,
        "[edge]\n"
        "thread = 2\n"
        'idle_timeout = "5"\n'
        "connections_max = true\n"
        "\n"
        "[chache]\n"
        "[node]\n"
        "id = 70000\n",
        flags={"--memory": "12mb"},
        environ={"NEUROCACHE_ORIGN": "x"},
    )
    assert faults == (
        "neurocache.toml:2: unknown key `edge.thread`; did you mean `edge.threads`?",
        (
            "neurocache.toml:3: edge.idle_timeout: `5` is not a duration: expected an integer and a "
            "unit (`ms`, `s`, `m`, `h`, `d`), such as `10s` or `1h30m`"
        ),
        "neurocache.toml:4: edge.connections_max: expected an integer, found a boolean",
        "neurocache.toml:6: unknown section `chache`; did you mean `cache`?",
        "neurocache.toml:8: node.id: `70000` is out of range: expected 1 to 65535",
        "environment: unknown variable `NEUROCACHE_ORIGN`; did you mean `NEUROCACHE_ORIGIN`?",
        (
            "--memory: node.memory: `12mb` is not a size: expected an integer and a unit, "
            "such as `256MiB`, `64KiB` or `10MB`"
        ),
    )


def test_misplaced_key_suggests_the_right_section(tmp_path: Path) -> None:
    assert errors_of(tmp_path, '[cache]\nmemory = "1GiB"\n') == (
        "neurocache.toml:2: unknown key `cache.memory`; did you mean `node.memory`?",
    )


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("[edge\n", "neurocache.toml:1: invalid TOML"),
        ("a = 1\na = 2\n", "neurocache.toml:2: invalid TOML"),
        ("origin = 'http://x'\n", "neurocache.toml:1: `origin` must be a section"),
        ("[edge]\nthreads = '2'\n", "neurocache.toml:2: edge.threads: expected an integer"),
        ("[log]\nlevel = 'loud'\n", "neurocache.toml:2: log.level: expected one of `trace`"),
        ("edge = {\n threads = 0 }\n", "neurocache.toml"),
        ("edge.threads = 0\n", "neurocache.toml:1: edge.threads: `0` is out of range"),
        (
            "[[site]]\nhosts = ['a']\norigins = ['http://a']\ncache.object_bytes_max = 0\n",
            "neurocache.toml:4: site[1].cache.object_bytes_max: `0B` is out of range: expected at least 1B",
        ),
    ],
)
def test_error_names_line_and_reason(tmp_path: Path, text: str, fault: str) -> None:
    assert errors_of(tmp_path, text)[0].startswith(fault)


def test_lines_are_right_after_strings_and_arrays_over_lines(tmp_path: Path) -> None:
    text = '[log]\nx = """\n[edge]\nthreads = 9\n"""\ny = [\n "[node]",\n]\n[edge]\nthreads = 0\n'
    faults = errors_of(tmp_path, text)
    assert [fault.split(": ")[0] for fault in faults] == [
        "neurocache.toml:2",
        "neurocache.toml:6",
        "neurocache.toml:10",
    ]


def test_a_named_file_must_exist(tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config({}, {}, config_file=tmp_path / "none.toml", directory=tmp_path)
    assert caught.value.faults[0].startswith("--config: file not found")
    assert errors_of(tmp_path, environ={"NEUROCACHE_CONFIG": "no.toml"})[0].startswith(
        "NEUROCACHE_CONFIG: file not found"
    )


def test_the_first_file_found_is_read(tmp_path: Path) -> None:
    user = tmp_path / "xdg" / "neurocache"
    user.mkdir(parents=True)
    (user / "config.toml").write_text("[node]\nid = 7\n", encoding="utf-8")
    environ = {"XDG_CONFIG_HOME": str(tmp_path / "xdg")}
    assert load_config({}, environ, directory=tmp_path).config.node.id == 7
    (tmp_path / "neurocache.toml").write_text("[edge]\nthreads = 2\n", encoding="utf-8")
    assert load_config({}, environ, directory=tmp_path).config.node.id == 1


def test_paths_in_a_file_start_at_the_file(tmp_path: Path) -> None:
    folder = tmp_path / "conf"
    folder.mkdir()
    (folder / "c.toml").write_text("[node]\ndata_dir = 'state'\n", encoding="utf-8")
    loaded = load_config({}, {}, config_file=folder / "c.toml", directory=tmp_path)
    assert loaded.config.node.data_dir == folder / "state"
    loaded = load_config({"--data": "here"}, {}, directory=tmp_path)
    assert loaded.config.node.data_dir == tmp_path / "here"


def test_tls_mode_in_the_variable_of_ctl_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config({}, {"NEUROCACHE_TLS": "acme"}, directory=tmp_path)
    assert "NEUROCACHE_HTTPS" in str(vars(caught.value))


def test_variables_of_kubernetes_the_build_and_ctl_are_not_options(tmp_path: Path) -> None:
    environ = {
        "NEUROCACHE_SERVICE_HOST": "10.0.0.1",
        "NEUROCACHE_PORT": "tcp://10.0.0.1:80",
        "NEUROCACHE_PORT_80_TCP_ADDR": "10.0.0.1",
        "NEUROCACHE_SYSTEM_LIBRARIES": "zlib",
        "NEUROCACHE_RELEASES": "https://downloads.example.org",
        "NEUROCACHE_SOURCES": "/opt/sources",
        "NEUROCACHE_ENDPOINTS": "10.0.0.1:3001,10.0.0.2:3002",
        "NEUROCACHE_TLS": "ca.pem,me.pem,me.key",
    }
    assert load_config({}, environ, directory=tmp_path).config.node.id == 1


def test_listening_beyond_loopback_requires_opt_in(tmp_path: Path) -> None:
    faults = errors_of(tmp_path, flags={"--edge": "0.0.0.0:80", "--admin": "[::]:81"})
    assert len(faults) == 2
    assert all("--insecure" in fault for fault in faults)
    flags = {"--edge": "0.0.0.0:80", "--insecure": "true"}
    assert load_config(flags, {}, directory=tmp_path).config.edge.bind.host == "0.0.0.0"


def test_cross_option_constraints_are_checked(tmp_path: Path) -> None:
    faults = errors_of(
        tmp_path,
        flags={
            "--edge": "127.0.0.1:7000",
            "--admin": "127.0.0.1:7000",
            "--origin": "http://127.0.0.1:7000",
            "--memory": "8MiB",
            "cache.object_bytes_max": "9MiB",
            "cache.default_ttl": "1500ms",
            "--token-file": str(tmp_path),
        },
    )
    assert [fault.split(": ")[1] for fault in faults] == [
        "admin.bind",
        "cache.object_bytes_max",
        "cache.default_ttl",
        "origin.url",
        "objects.token_file",
    ]


def test_voters_cannot_leave_on_shutdown(tmp_path: Path) -> None:
    (error,) = errors_of(tmp_path, flags={"cluster.leave_on_shutdown": "true"})
    assert "cluster.leave_on_shutdown: requires etcd, or a learner" in error


def test_world_readable_token_is_rejected(tmp_path: Path) -> None:
    token = tmp_path / "token"
    token.write_text("x" * 32, encoding="ascii")
    token.chmod(0o644)
    faults = errors_of(tmp_path, flags={"--token-file": str(token)})
    assert faults == (
        (f"--token-file: objects.token_file: `{token}` is world-readable; run `chmod 600 {token}`"),
    )
    token.chmod(0o600)
    loaded = load_config({"--token-file": str(token)}, {}, directory=tmp_path)
    assert loaded.config.objects.token_file == token


@pytest.mark.parametrize(
    "text",
    [
        "example.org",
        "ftp://x",
        "http://",
        "http://u:p@h",
        "http://h/path",
        "http://h:0",
        "http://h h",
        "10.0.0.5",
        "web1",
    ],
)
def test_an_origin_is_scheme_and_host_only(tmp_path: Path, text: str) -> None:
    assert "invalid origin" in errors_of(tmp_path, flags={"--origin": text})[0]


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("127.0.0.1:9000", "http://127.0.0.1:9000"),
        ("localhost:9000/", "http://localhost:9000"),
        (":9000", "http://127.0.0.1:9000"),
        ("9000", "http://127.0.0.1:9000"),
        ("my_app:8000", "http://my_app:8000"),
        ("[::1]:9000", "http://[::1]:9000"),
        ("example.org:443", "https://example.org:443"),
    ],
)
def test_an_origin_with_a_port_needs_no_scheme(tmp_path: Path, text: str, url: str) -> None:
    assert load_config({"--origin": text}, {}, directory=tmp_path).config.origin.url == url


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("80", "127.0.0.1"),
        ("localhost:80", "127.0.0.1"),
        ("0.0.0.0:80", "0.0.0.0"),
        ("[::1]:80", "::1"),
    ],
)
def test_listener_without_a_port_gets_the_default(tmp_path: Path, text: str, host: str) -> None:
    flags = {"--edge": text, "--insecure": "yes"}
    assert load_config(flags, {}, directory=tmp_path).config.edge.bind == Address(host, 80)


def test_peers_may_be_on_localhost(tmp_path: Path) -> None:
    flags = {"--peers": "1=localhost:7001,2=localhost:7002"}
    config = load_config(flags, {}, directory=tmp_path).config
    assert config.cluster.raft_bind == Address("127.0.0.1", 7001)
    assert config.cluster.client_bind == Address("127.0.0.1", 3001)


def test_names_of_options_are_unique_and_formats_read_back(tmp_path: Path) -> None:
    assert len({option.path for option in OPTIONS}) == len(OPTIONS)
    assert len({option.environment_name for option in OPTIONS}) == len(OPTIONS)
    for value in load_config({}, {}, directory=tmp_path).values:
        if value.value is not None:
            assert value.option.kind.parse(value.option.format(value.value)) == value.value


# -- Secrets: validation and redaction.


def test_a_secret_never_shows_in_text(tmp_path: Path) -> None:
    file = tmp_path / "token"
    file.write_text("correct-horse-battery\n", encoding="ascii")
    secret = read_secret(file)
    assert secret.reveal() == "correct-horse-battery"
    assert "correct" not in f"{secret} {secret!r} {[secret]}"


@pytest.mark.parametrize(
    "data", [b"", b"short", b"x" * 5000, b"two words of it here", b"\xff" * 20]
)
def test_a_weak_or_odd_secret_is_rejected(tmp_path: Path, data: bytes) -> None:
    file = tmp_path / "token"
    file.write_bytes(data)
    with pytest.raises(ConfigError):
        read_secret(file)


def test_a_missing_secret_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="nowhere"):
        read_secret(tmp_path / "nowhere")


# -- The reference page matches the schema.


def test_the_page_in_the_repository_is_up_to_date() -> None:
    hint = "run: make generate"
    assert PAGE.read_text(encoding="utf-8") == render_reference(), hint


def test_every_option_says_why_its_default_is_what_it_is() -> None:
    text = render_reference()
    for option in OPTIONS:
        assert f"`{option.environment_name}`" in text
        assert option.help
        assert option.reason or option.default is None, option.path


@pytest.mark.parametrize(
    "key", ["cluster.shared_config", "cluster.initial_config", "origin.connect_timeout"]
)
def test_common_section_name_does_not_cause_a_suggestion(tmp_path: Path, key: str) -> None:
    variable = f"NEUROCACHE_{key.upper().replace('.', '_')}"
    with pytest.raises(ConfigError) as raised:
        load_config({key: "1"}, {variable: "1"}, directory=tmp_path)
    assert len(raised.value.faults) == 2 and "did you mean" not in str(raised.value.faults)
