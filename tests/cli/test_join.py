"""`up`, `join` and `ctl join-token create`, with hosts simulated by directories and ports.

`make soak NAME=join` runs the guide's commands with separate networks and HTTPS.
"""

from __future__ import annotations

import io
import os
import re
import socket
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest

from neuro.cli.setup.install_layout import write_file
from neuro.cli.setup.service_launcher import let_group_read
from neuro.util.linux_process import find_worker_pid
from tests.cli.hosts import HOST, Host, find_tokens
from tests.support.node_process import served, wait_until
from tests.support.program import SOURCES
from tests.support.recording_origin import RecordingOrigin, build_response
from tests.support.stepped_clock import DAY_S, clock, step  # noqa: F401  (a fixture)


@pytest.mark.slow
def test_cluster_of_three_nodes_survives_the_first_node(
    new_host: Callable[[], Host],
) -> None:
    first, second, third, spare = (new_host() for _ in range(4))
    with RecordingOrigin() as origin:
        origin.default = lambda requested: requested.send(
            build_response(b"page", b"Cache-Control: max-age=600")
        )
        unused, _ = find_tokens(first.up(origin.url))
        for_second = first.create_token_with_admin_api()
        first.get("/before")
        # An object that was requested only once is not used for cache warming.
        assert "; hit" in first.get("/before")
        said = second.run("join", for_second, "--region", "us")
        assert "node 2 is a voter" in said
        worker = find_worker_pid(second.get_json()["supervisor"]["pid"])
        assert "Uid:\t0\t" not in Path(f"/proc/{worker}/status").read_text(), said
        assert not second.get_json()["report_pending"]
        assert "add a third node" in said
        assert "used by another host, as node 2" in spare.run("join", for_second, code=1)
        assert "already node 2 of a cluster" in second.run("join", unused, code=1)
        assert "already running" in second.run("join", for_second)
        assert "cannot be changed" in second.run(
            "join", for_second, "--address", "10.0.0.2", code=1
        )
        second.get("/page")
        assert "; hit" in second.get("/before")
        # A connection that waits for the new worker must not overtake its purge catch-up.
        with ThreadPoolExecutor() as threads:
            restart = threads.submit(second.run, "ctl", "restart")
            while wait([restart], timeout=0.01).not_done:
                assert "; hit" in second.get("/before")
            restart.result()
        said = second.run("ctl", "site", "top", "--cluster", "--once", "--interval", "1s")
        assert "not included" not in said, "node 1 relays its log over mutual TLS"

        (token,) = find_tokens(second.run("ctl", "join-token", "create"))
        assert "node 3 is a voter" in third.run("join", token)
        first.kill()
        wait_until(lambda: second.get_json()["store"]["leader"] in (2, 3), "another leader")
        second.run("ctl", "purge", f"http://{HOST}/before", code=9)
        second.get("/before")
        assert "; hit" in second.get("/before")
        assert origin.count(b"/before") == 2

        assert re.search(
            r"join \S+ --region us$", second.run("ctl", "members", "replace", "2"), re.MULTILINE
        )
        second.run("ctl", "join-token", "revoke")
        (token,) = find_tokens(second.run("ctl", "members", "replace", "1"))
        assert "node 1 was removed" in spare.run("join", token)
        assert spare.list_kinds() == {2: "voter", 3: "voter", 4: "voter"}
        # If the new node already owns the page, it takes the copy over from a peer.
        assert re.search("; hit|; detail=peer-", spare.get("/before"))
        assert origin.count(b"/before") == 2


@pytest.mark.slow
def test_detectable_errors_do_not_consume_a_join_token(
    new_host: Callable[[], Host],
    clock: Path,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first, second = new_host(), new_host()
    with monkeypatch.context() as right:
        right.delenv("LD_PRELOAD")
        token, _ = find_tokens(first.up("http://127.0.0.1:1", "--for", "wordpress"))
    step(clock, wall_s=-2 * DAY_S)
    args = [*SOURCES, "join", "-", *second.words]
    line = f"neurocache join {token}\n"
    ran = subprocess.run(args, input=line, capture_output=True, text=True, check=False)
    assert "this host's clock is 2d behind the cluster's" in ran.stderr
    with socket.create_server(("127.0.0.1", second.port + 2)):
        assert "--port" in second.run("join", token, code=1)
    assert "part of the cluster configuration" in second.run("join", token, "--tls", "off", code=2)
    exposed = new_host()
    exposed.words[exposed.words.index("--admin") + 1] = f"0.0.0.0:{exposed.admin.port}"
    assert "`--insecure`" in exposed.run("join", token, code=2)
    said = second.run("join", token[:-3], code=1)
    assert "invalid or incomplete join token" in said
    assert token[10:30] not in said
    assert "join token redeemed" not in (first.place / "data/node.log").read_text()
    assert not second.file.exists()
    assert "ctl config push" in first.up("http://127.0.0.1:2", code=1)
    assert first.file.read_text().endswith('recipe = "wordpress"\n')
    assert (second.place / "data").stat().st_mode & 0o777 == 0o700
    assert (second.place / "data/tls/node.key").stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_standalone_node_without_user_data_joins_and_keeps_its_log_until_then(
    new_host: Callable[[], Host],
) -> None:
    first, second = new_host(), new_host()
    token, _ = find_tokens(first.up("http://127.0.0.1:1"))
    second.place.mkdir()
    with served(second.place):
        assert "contains the data of another node" in second.run("join", token, code=1)
    with socket.create_server(("127.0.0.1", second.port)):
        second.run("join", token, code=1)
    assert (second.place / "data/raft").exists()
    assert "node 2 is a voter" in second.run("join", token)


def test_up_writes_nothing_on_error_and_never_overwrites_a_node(
    new_host: Callable[[], Host],
) -> None:
    machine = new_host()
    args = ("up", "--address", "127.0.0.1", "--site")
    assert "the wildcard" in machine.run(*args, "*.example.org=http://10.0.0.9", code=2)
    assert "sets it automatically" in machine.run(*args, f"{HOST}=http://a", "--id", "2", code=2)
    machine.words[machine.words.index("--edge") + 1] = f"0.0.0.0:{machine.edge.port}"
    for source in ("auto", "off"):
        said = machine.run(*args, f"{HOST}=http://a", "--tls", source, code=2)
        assert "`--tls acme`" in said and "`--insecure`" in said
    assert not machine.place.exists()
    machine.place.mkdir()
    machine.file.write_text(text := '[origin]\nurl = "http://127.0.0.1:9000"\n')
    assert "of another node" in machine.up("http://127.0.0.1:1", code=1)
    assert machine.file.read_text() == text


@pytest.mark.slow
def test_up_gives_a_public_site_a_recipe_and_can_be_repeated(new_host: Callable[[], Host]) -> None:
    host = new_host()
    with RecordingOrigin() as origin:
        origin.default = lambda requested: requested.respond(b"page", b"Content-Type: text/html")
        assert "With the recipe `website`" in host.up(origin.url)
        assert "website" in host.run("ctl", "site", "list")
    assert find_tokens(host.up(origin.url))


def test_join_commands_of_an_insecure_node_are_marked(
    new_host: Callable[[], Host], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = new_host(), new_host()
    first.words.append("--insecure")
    line, _ = re.findall(r"^neurocache join .*", first.up("http://127.0.0.1:1"), re.MULTILINE)
    assert line.split()[3:] == ["--insecure"]
    monkeypatch.setattr("sys.stdin", io.StringIO(line))
    assert "node 2 is a voter" in second.run("join", "-")


def test_service_gid_may_read_but_not_write_a_secret_file(tmp_path: Path) -> None:
    cluster = 54_321 if os.geteuid() == 0 else os.getegid()
    write_file(file := tmp_path / "config.toml", b"", 0o600)
    let_group_read(file, cluster)
    found = file.stat()
    assert (found.st_uid, found.st_gid, found.st_mode & 0o777) == (os.geteuid(), cluster, 0o640)


@pytest.mark.root
def test_up_warns_if_only_root_can_read_the_files(new_host: Callable[[], Host]) -> None:
    host = new_host()
    host.place.mkdir(0o700)
    assert "the node runs as root" in host.up("http://127.0.0.1:9")
    assert {file.stat().st_uid for file in (host.place / "data/tls").iterdir()} == {0}
