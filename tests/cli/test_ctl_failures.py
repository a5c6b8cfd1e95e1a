"""`neurocache ctl` when members hang, restart, have no leader or reject its certificate."""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from neuro.cli import exit_codes
from neuro.cluster.pki.ca import init_ca, issue_client, issue_node
from neuro.kvstore.client.blocking import BlockingClient
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.mtls.certificates import make_server_context
from neuro.kvstore.server.server import ClientApi
from neuro.kvstore.state_machine import Op, make_payload
from neuro.util.units import parse_address
from tests.cli.store_terminal import RunningCluster, Terminal
from tests.support.lifecycle import enter_service, exit_service
from tests.support.waiting import DEADLINE_S, wait_for


@pytest.fixture
def frozen() -> Iterator[str]:
    """Yield an address that accepts connections but never responds, like a stopped process."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.slow
def test_unresponsive_member_is_skipped(
    ctl: Terminal, running: RunningCluster, frozen: str
) -> None:
    args = ["--endpoints", f"{frozen},{running.endpoints}", "--timeout", "2s"]
    assert ctl.run("put", "k", "v", *args) == exit_codes.OK
    assert ctl.run("get", "k", *args) == exit_codes.OK
    assert ctl.raw == b"v"
    assert len(running.cluster.group.replicas[0].proposals) == 1
    assert ctl.run("watch", "k", "--from", "1", "--count", "1", *args) == exit_codes.OK
    assert ctl.run("cluster", "backup", "-", *args) == exit_codes.OK


def test_only_silent_members_are_a_timeout_without_effect(ctl: Terminal, frozen: str) -> None:
    args = ["--endpoints", frozen, "--timeout", "200ms"]
    for verb in (
        ["put", "k", "v"],
        ["get", "k"],
        ["watch", "k"],
        ["cluster", "backup", "-"],
    ):
        assert ctl.run(*verb, *args) == exit_codes.TIMEOUT
        assert f"`{frozen}` is unresponsive" in ctl.error


@pytest.mark.slow
def test_a_write_that_was_sent_is_not_sent_to_another_member(
    ctl: Terminal, running: RunningCluster
) -> None:
    gate = running.cluster.group.replicas[0].gate
    running.loop.call_soon_threadsafe(gate.clear)
    assert ctl.run("put", "k", "v", "--timeout", "3s") == exit_codes.UNKNOWN
    assert "did not respond" in ctl.error
    assert ctl.run("get", "", "--prefix") == exit_codes.OK
    assert not running.cluster.group.replicas[1].proposals


def test_without_a_leader_each_member_is_named(ctl: Terminal, running: RunningCluster) -> None:
    running.cluster.group.leader = 0
    for verb in (["put", "k", "v"], ["get", "k"], ["members", "list"]):
        # A busy host may need longer to reach every member.
        for timeout_ms in (200, 2_000, 10_000):
            assert ctl.run(*verb, "--timeout", f"{timeout_ms}ms") == exit_codes.TIMEOUT
            if ctl.error.count("has no leader") == len(running.cluster.endpoints):
                assert f"no leader within {timeout_ms} ms" in ctl.error
                break
        for endpoint in running.cluster.endpoints:
            assert f"`{endpoint}` has no leader" in ctl.error
        assert "majority" in ctl.error
    assert ctl.run("get", "k", "--local") == exit_codes.NOT_FOUND


@pytest.mark.slow
def test_wrong_certificate_missing_certificate_and_wrong_port_differ(
    ctl: Terminal, running: RunningCluster, tmp_path: Path
) -> None:
    for name in ("ours", "theirs"):
        init_ca(tmp_path / name)
    cluster = running.cluster.group
    tls = make_server_context(issue_node(tmp_path / "ours", 1))
    server = ClientApi(cluster.replicas[0], cluster.replicas[0].machine, tls=tls)
    endpoint = f"127.0.0.1:{running.do(enter_service(server)).address[1]}"
    ours = issue_client(tmp_path / "ours", "bob")
    theirs = issue_client(tmp_path / "theirs", "eve")
    mixed = f"{ours.ca},{theirs.certificate},{theirs.key}"
    for address, files, text, hint in (
        (endpoint, "", "requires TLS", "--tls CA,CERT,KEY"),
        (endpoint, mixed, "rejected the client certificate", "ca issue"),
        (endpoint, f"{theirs.ca},{ours.certificate},{ours.key}", "is not trusted", "ca.pem"),
        (running.cluster.endpoints[0], mixed, "does not use TLS", "omit `--tls`"),
    ):
        for verb in (["get", "k"], ["put", "k", "v"], ["watch", "k"]):
            args = [*verb, "--endpoints", address, "--tls", files]
            assert ctl.run(*args) == exit_codes.UNREACHABLE
            assert text in ctl.error
            assert hint in ctl.error
    running.do(exit_service(server))


def test_a_watch_outlives_the_restart_of_its_only_member(
    ctl: Terminal, running: RunningCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = running.cluster
    errors: list[str] = []
    monkeypatch.setattr("neuro.cli.ctl.kv.print_error", errors.append)
    ctl.run("put", "k", "1")

    async def restart() -> None:
        while cluster.servers[0].streams._changed is None:
            await asyncio.sleep(0.01)
        await exit_service(cluster.servers[0])
        await wait_for(lambda: errors)
        await cluster.start(0)
        cluster.group.commit(make_payload(Op.PUT, "k", b"2", 0))

    restarting = asyncio.run_coroutine_threadsafe(restart(), running.loop)
    args = ["watch", "k", "--from", "1", "--count", "2", "-o", "jsonl"]
    assert ctl.run(*args, "--endpoints", cluster.endpoints[0]) == exit_codes.OK
    assert [json.loads(line)["value"] for line in ctl.out.splitlines()] == ["1", "2"]
    assert "resumes when a member responds" in errors[0]
    restarting.result(DEADLINE_S)


def test_what_is_too_large_is_not_sent_and_the_limit_is_named(
    ctl: Terminal, running: RunningCluster
) -> None:
    for size_bytes in ((1 << 20) + 1, 9 << 20):
        for verb in (["put", "k", "-"], ["put", "k", "-", "--if-revision", "0"]):
            assert ctl.run(*verb, stdin=bytes(size_bytes)) == exit_codes.FAILED
            assert "the limit is 1 MiB" in ctl.error
    client = BlockingClient([parse_address(running.cluster.endpoints[0])], 60_000)
    for count, text in ((5, r"transaction bytes \(maximum 4194304\)"), (9, "the limit is 8 MiB")):
        puts = [{"op": "put", "key": f"k{at}", "value": "x" * (1 << 20)} for at in range(count)]
        with pytest.raises(ClientError, match=text):
            client.call("txn", then=puts)
    assert running.cluster.group.replicas[0].machine.revision == 0


def test_a_key_that_is_not_unicode_is_a_wrong_argument(ctl: Terminal) -> None:
    for verb in (["put", "a\udcff", "v"], ["get", "a\udcff"], ["get", "a\udcff", "--prefix"]):
        assert ctl.run(*verb) == exit_codes.USAGE
        assert "valid Unicode" in ctl.error


def test_get_gives_the_bytes_also_on_a_terminal(
    ctl: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    ctl.run("put", "k", "blue")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert ctl.run("get", "k") == exit_codes.OK
    assert ctl.raw == b"blue\n"
    assert ctl.run("get", "k", "-o", "table") == exit_codes.OK
    assert ctl.raw.startswith(b"KEY")


def test_health_and_status_query_the_members_in_the_environment(
    ctl: Terminal, running: RunningCluster
) -> None:
    assert ctl.run("health") == exit_codes.OK
    assert [line.split("\t")[0] for line in ctl.out.splitlines()] == running.cluster.endpoints
    assert ctl.run("status", "-o", "json") == exit_codes.OK
    assert len(ctl.document) == 3
    assert ctl.run("health", "--admin", "127.0.0.1:1") == exit_codes.UNREACHABLE


@pytest.mark.slow
def test_full_disk_for_output_gives_an_error_message(
    ctl: Terminal, running: RunningCluster
) -> None:
    ctl.run("put", "k", "v")
    for args in (["get", "k"], ["get", "k", "--prefix"], ["status"]):
        with Path("/dev/full").open("wb") as full:
            done = subprocess.run(
                [sys.executable, "-m", "neuro.cli.main", "ctl", *args],
                stdout=full, stderr=subprocess.PIPE, text=True, check=False,
            )  # fmt: skip
        assert done.returncode == exit_codes.FAILED
        assert done.stderr == "error: cannot write the output: No space left on device\n"


def test_file_instead_of_directory_gives_an_error_message(ctl: Terminal, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.touch()
    assert ctl.run("ca", "init", str(file)) == exit_codes.FAILED
    assert ctl.error == f"error: cannot access `{file}`: File exists\n"
    ctl.run("ca", "init", str(tmp_path))
    assert ctl.run("ca", "issue", str(tmp_path), "--node", "9", "--out", str(file)) == 1
    assert str(file) in ctl.error
