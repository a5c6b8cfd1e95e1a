"""`neurocache ctl` against KV store servers over sockets: output, stdin and exit codes."""

from __future__ import annotations

import asyncio
import json
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from neuro.cli import exit_codes
from neuro.cluster.pki.ca import issue_node
from neuro.kvstore.client.blocking import BlockingClient
from neuro.kvstore.mtls.certificates import make_server_context
from neuro.kvstore.replica.interfaces import Alarm, AlarmKind
from neuro.kvstore.replica.interfaces import OutcomeUnknown as ReplicaOutcomeUnknown
from neuro.kvstore.server.server import ClientApi
from neuro.kvstore.state_machine import Op, make_payload
from neuro.raft import PeerStatus, ProgressState
from neuro.raft.configuration import leave_joint
from neuro.util.units import parse_address
from tests.cli.store_terminal import BACKUP, RunningCluster, Terminal
from tests.kvstore.driver.memory_replica import MemoryCluster
from tests.support.lifecycle import enter_service, exit_service
from tests.support.waiting import DEADLINE_S


def test_put_get_and_del_keep_bytes_as_they_are(ctl: Terminal) -> None:
    value = bytes(range(256))
    assert ctl.run("put", "k", "-", stdin=value) == exit_codes.OK
    assert ctl.out == "1\n"
    assert ctl.run("get", "k") == exit_codes.OK
    assert ctl.raw == value
    assert ctl.run("del", "k") == exit_codes.OK
    assert ctl.out == "1\t2\n"


def test_a_value_is_shown_in_each_format(ctl: Terminal) -> None:
    ctl.run("put", "k", "blue")
    ctl.run("get", "k", "-o", "json")
    assert ctl.document["value"] == "blue"
    ctl.run("get", "k", "-o", "jsonl")
    assert ctl.out.count("\n") == 1
    ctl.run("get", "k", "-o", "table")
    assert [line.split() for line in ctl.out.splitlines()] == [
        ["KEY", "VALUE", "MOD", "REVISION", "VERSION", "LEASE"],
        ["k", "blue", "1", "1", "0"],
    ]
    ctl.run("put", "k", "-", stdin=b"a\tb\n\\\x1b[2J\xff")
    ctl.run("get", "k", "--prefix")
    assert ctl.out == "k\ta\\tb\\n\\\\\\x1b[2J\\xff\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("args", "code"),
    [
        (["get", "nothing"], exit_codes.NOT_FOUND),
        (["del", "nothing"], exit_codes.NOT_FOUND),
        (["put", "", "v"], exit_codes.USAGE),
        (["put", "k"], exit_codes.USAGE),
        (["put", "k", "v", "--if-value", "x", "--if-revision", "7"], exit_codes.USAGE),
        (["put", "k", "v", "--if-value", "x"], exit_codes.COMPARE_FAILED),
        (["put", "k", "v", "--if-revision", "7"], exit_codes.COMPARE_FAILED),
        (["get", "", "--prefix", "--revision", "99"], exit_codes.FAILED),
        (["get", "k", "--endpoints", "127.0.0.1:1"], exit_codes.UNREACHABLE),
        (["get", "k", "--endpoints", "nowhere"], exit_codes.USAGE),
        (["watch", "k", "--endpoints", "127.0.0.1:1"], exit_codes.UNREACHABLE),
        (["members", "transfer", "9"], exit_codes.FAILED),
        (["members"], exit_codes.USAGE),
        (["get", "k", "--tls", "one-file"], exit_codes.USAGE),
    ],
)
def test_each_failure_has_its_exit_code_and_says_nothing_on_stdout(
    ctl: Terminal, args: list[str], code: int
) -> None:
    assert ctl.run(*args) == code
    assert ctl.raw == b""
    assert ctl.error


def test_a_write_that_may_have_happened_has_an_exit_code_of_its_own(
    ctl: Terminal, running: RunningCluster
) -> None:
    running.cluster.group.replicas[0].fail_after = [ReplicaOutcomeUnknown("leadership was lost")]
    assert ctl.run("put", "k", "v") == exit_codes.UNKNOWN
    assert len(running.cluster.group.replicas[0].proposals) == 1


def test_no_leader_in_time_is_a_timeout(ctl: Terminal, running: RunningCluster) -> None:
    running.cluster.group.leader = 0
    assert ctl.run("put", "k", "v", "--timeout", "200ms") == exit_codes.TIMEOUT


def test_dead_member_is_skipped(ctl: Terminal, running: RunningCluster) -> None:
    running.do(exit_service(running.cluster.servers[0]))
    assert ctl.run("put", "k", "v") == exit_codes.OK
    assert ctl.run("get", "k") == exit_codes.OK
    assert ctl.raw == b"v"


def test_a_conditional_put_writes_only_if_its_condition_holds(ctl: Terminal) -> None:
    assert ctl.run("put", "lock", "me", "--if-revision", "0") == exit_codes.OK
    assert ctl.run("put", "lock", "you", "--if-revision", "0") == exit_codes.COMPARE_FAILED
    assert ctl.run("put", "lock", "you", "--if-value", "") == exit_codes.COMPARE_FAILED
    assert ctl.run("put", "lock", "you", "--if-value", "me") == exit_codes.OK
    assert ctl.run("put", "lock", "me", "--if-revision", "2") == exit_codes.OK
    assert ctl.out == "3\n"


def test_a_prefix_is_read_in_pages_up_to_its_limit(
    ctl: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.cli.ctl.kv.PAGE_SIZE", 3)
    for number in range(8):
        ctl.run("put", f"k{number}", "v")
    ctl.run("put", "other", "v")
    ctl.run("get", "k", "--prefix", "--keys")
    assert ctl.out.split() == [f"k{number}" for number in range(8)]
    ctl.run("get", "k", "--prefix", "--keys", "--limit", "4")
    assert len(ctl.out.split()) == 4
    ctl.run("get", "", "--prefix", "-o", "json", "--revision", "2")
    assert [item["key"] for item in ctl.document] == ["k0", "k1"]
    assert ctl.run("del", "k", "--prefix") == exit_codes.OK
    assert ctl.out.split()[0] == "8"


def test_del_of_all_keys_needs_a_confirmation(ctl: Terminal) -> None:
    ctl.run("put", "kept", "v")
    assert ctl.run("del", "", "--prefix") == exit_codes.USAGE
    assert ctl.run("get", "kept") == exit_codes.OK
    assert ctl.run("del", "", "--prefix", "--yes") == exit_codes.OK
    assert ctl.run("get", "kept") == exit_codes.NOT_FOUND


def test_watch_prints_each_change_and_continues_at_another_member(
    ctl: Terminal, running: RunningCluster
) -> None:
    for number in range(3):
        ctl.run("put", f"k{number}", "v")
    ctl.run("del", "k1")
    assert ctl.run("watch", "k", "--prefix", "--from", "1", "--count", "4") == exit_codes.OK
    assert ctl.out == "1\tput\tk0\tv\n2\tput\tk1\tv\n3\tput\tk2\tv\n4\tdelete\tk1\t\n"
    server, cluster = running.cluster.servers[0], running.cluster.group

    async def move() -> None:
        while not server.connection_count:
            await asyncio.sleep(0.01)
        await exit_service(server)
        cluster.commit(make_payload(Op.PUT, "k9", b"v", 0))

    moving = asyncio.run_coroutine_threadsafe(move(), running.loop)
    args = ["watch", "k", "--prefix", "--from", "4", "--count", "2", "-o", "jsonl"]
    assert ctl.run(*args) == exit_codes.OK
    assert [json.loads(line)["revision"] for line in ctl.out.splitlines()] == [4, 5]
    moving.result(DEADLINE_S)


def test_members_are_listed_added_promoted_and_given_the_leadership(
    ctl: Terminal, running: RunningCluster
) -> None:
    running.cluster.group.leader = 2
    assert ctl.run("members", "list") == exit_codes.OK
    assert ctl.out.splitlines()[1] == "2\tvoter\tyes\t127.0.0.1:7002\t\t0\tunknown\t\t\t"
    assert "\tfollower\t" in ctl.out.splitlines()[0], "the member that responds needs no address"
    assert ctl.run("members", "add", "4", "h:7004", "h:3004") == exit_codes.OK
    assert ctl.out.splitlines()[-1] == "4\tlearner\tno\th:7004\th:3004\t0"
    assert ctl.run("members", "promote", "4") == exit_codes.OK
    assert ctl.out.splitlines()[-1].startswith("4\tvoter")
    ctl.run("members", "transfer", "1", "-o", "json")
    assert ctl.document == {"leader": 1}
    assert running.cluster.group.leader == 1


def test_an_old_member_leaves_when_the_new_one_has_everything(
    ctl: Terminal, running: RunningCluster
) -> None:
    cluster = running.cluster.group
    cluster.leader = 2
    args = ["members", "replace", "3", "4", "h:7004", "h:3004"]
    assert ctl.run(*args, "--wait", "0s") == exit_codes.TIMEOUT
    assert "neurocache ctl members remove 4" in ctl.error
    assert (cluster.configuration.voters, cluster.configuration.learners) == ((1, 2, 3), (4,))
    cluster.peers = [PeerStatus(4, ProgressState.PROBE, 0, 9_000)]
    assert ctl.run(*args, "--wait", "100ms") == exit_codes.TIMEOUT
    assert "it is not responding" in ctl.error
    assert cluster.configuration.voters == (1, 2, 3)
    cluster.peers = [PeerStatus(4, ProgressState.REPLICATE, cluster.index, 0)]
    assert ctl.run(*args) == exit_codes.OK
    assert cluster.configuration.voters == (1, 2, 4)
    assert cluster.configuration.removed == (3,)
    cluster.configuration = leave_joint(cluster.configuration)
    assert ctl.run(*args) == exit_codes.FAILED
    assert "node 3 is not a member" in ctl.error


def test_status_and_health_report_each_endpoint(ctl: Terminal, running: RunningCluster) -> None:
    ctl.run("put", "k", "v")
    assert ctl.run("status", "--endpoints", running.endpoints, "-o", "json") == exit_codes.OK
    assert [row["role"] for row in ctl.document] == ["leader", "follower", "follower"]
    assert len({row["state_hash"] for row in ctl.document}) == 1
    assert ctl.run("health", "--endpoints", running.endpoints) == exit_codes.OK
    running.do(exit_service(running.cluster.servers[2]))
    args = ["--endpoints", running.endpoints, "--timeout", "2s"]
    assert ctl.run("status", *args) == exit_codes.UNREACHABLE
    assert ctl.out.splitlines()[2].split()[1] == "cluster_unreachable"
    assert ctl.run("health", *args) == exit_codes.UNHEALTHY
    assert [line.split("\t")[1] for line in ctl.out.splitlines()] == ["yes", "yes", "no"]


def test_health_of_the_cluster_does_not_ignore_the_admin_option(ctl: Terminal) -> None:
    assert ctl.run("health", "--cluster", "--admin", "127.0.0.1:1") == exit_codes.USAGE


def test_member_list_has_the_state_and_alarms_of_each_member(
    ctl: Terminal, running: RunningCluster
) -> None:
    group = running.cluster.group
    addresses = tuple(
        (node, f"127.0.0.1:700{node} {endpoint}")
        for node, endpoint in enumerate(running.cluster.endpoints, 1)
    )
    group.configuration = replace(group.configuration, addresses=addresses)
    for replica in group.replicas:
        replica.present_alarms = (Alarm(2, AlarmKind.NO_SPACE),)
    running.do(exit_service(running.cluster.servers[2]))
    assert ctl.run("members", "list", "--json", "--timeout", "2s") == exit_codes.OK
    assert [(row["role"], row["state"], row.get("alarms")) for row in ctl.document] == [
        ("voter", "leader", ""),
        ("voter", "follower", "nospace"),
        ("voter", "unreachable", None),
    ]


def test_a_backup_goes_to_a_private_file_or_to_stdout(ctl: Terminal, tmp_path: Path) -> None:
    file = tmp_path / "state"
    assert ctl.run("cluster", "backup", str(file)) == exit_codes.OK
    assert file.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [file]
    assert ctl.run("cluster", "backup", "-") == exit_codes.OK
    assert ctl.raw == file.read_bytes() == BACKUP
    assert ctl.run("cluster", "backup", str(tmp_path / "no" / "file")) == exit_codes.FAILED


def test_a_watch_from_a_compacted_revision_fails(ctl: Terminal, running: RunningCluster) -> None:
    for _ in range(3):
        ctl.run("put", "k", "v")
    BlockingClient([parse_address(running.cluster.endpoints[0])], 60_000).call(
        "compact", revision=2
    )
    assert ctl.run("watch", "k", "--from", "1") == exit_codes.FAILED
    assert "compacted" in ctl.error


@pytest.mark.slow
def test_certificates_made_by_ctl_work_for_mutual_tls(
    ctl: Terminal, running: RunningCluster, tmp_path: Path
) -> None:
    directory = str(tmp_path)
    assert ctl.run("ca", "init", directory) == exit_codes.OK
    assert ctl.run("ca", "init", directory) == exit_codes.FAILED
    assert ctl.run("ca", "issue", directory, "--node", "1", "-o", "json") == exit_codes.OK
    assert ctl.run("ca", "issue", directory, "--client", "bob", "-o", "json") == exit_codes.OK
    client = ctl.document
    cluster = MemoryCluster()
    tls = make_server_context(issue_node(tmp_path, 2))
    server = ClientApi(cluster.replicas[0], cluster.replicas[0].machine, tls=tls)
    endpoint = f"127.0.0.1:{running.do(enter_service(server)).address[1]}"
    files = ",".join(client[name] for name in ("ca", "certificate", "key"))
    args = ["--endpoints", endpoint]
    assert ctl.run("put", "k", "v", *args, "--tls", files) == exit_codes.OK
    assert ctl.run("get", "k", *args, "--timeout", "1s") != exit_codes.OK
    running.do(exit_service(server))
    for whose in (["--node", "1"], ["--client", "bob"], ["--certificate", client["certificate"]]):
        assert ctl.run("ca", "revoke", directory, *whose, "-o", "json") == exit_codes.OK
    assert ctl.run("ca", "revoke", directory, "--node", "9") == exit_codes.FAILED
    assert "pass the certificate file" in ctl.error
    assert len((tmp_path / "revoked").read_text().splitlines()) == 2


@pytest.mark.slow
def test_member_replacement_waits_for_a_leader(ctl: Terminal, running: RunningCluster) -> None:
    """The command retries for the `--wait` duration, although each request times out sooner."""
    cluster = running.cluster.group
    cluster.leader = 0
    cluster.peers = [PeerStatus(4, ProgressState.REPLICATE, cluster.index, 0)]
    election = threading.Timer(1.5, setattr, (cluster, "leader", 2))
    election.start()
    args = ["members", "replace", "3", "4", "h:7004", "h:3004", "--timeout", "300ms"]
    assert ctl.run(*args, "--wait", "60s") == exit_codes.OK
    assert "trying again" in ctl.error
    assert cluster.configuration.voters == (1, 2, 4)
