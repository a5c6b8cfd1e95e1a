"""The membership commands of the admin API: what each one changes, and when it is rejected."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.cluster.coordination.upload_moves import UploadsMoving
from neuro.cluster.join.join_token import JoinToken, derive_token_id
from neuro.cluster.lifecycle.membership_admin import MembershipAdmin
from neuro.cluster.metadata.member_reports import MemberRecord
from neuro.cluster.metadata.object_table import ObjectTable, pack_leaving
from neuro.errors import ClusterChangeRejected, NeuroCacheError
from neuro.kvstore.client_protocol.errors import ClientError
from neuro.kvstore.replica.interfaces import ReplicaTimeout
from tests.cluster.fake_driver import list_events

CHANGED = "cluster membership changed"


class FakePlane:
    """The metadata of nodes 1 to 4 as node 1 sees it. Nodes 1 and 4 are running."""

    def __init__(self) -> None:
        self.objects = self
        self.node = 1
        self.table = ObjectTable()
        self.cache_nodes = [1, 2, 3, 4]
        self.left_nodes: list[int] = []
        self.committed: list[bytes] = []
        self.error: NeuroCacheError | None = None

    def list_leases(self) -> list[int]:
        return [1, 4]

    def nodes(self) -> list[object]:
        return []

    async def write_record(self, node: int, record: MemberRecord) -> None:
        if self.error is not None:
            raise self.error
        if record.is_forgotten:
            (self.left_nodes if node in self.left_nodes else self.cache_nodes).remove(node)

    async def commit(self, change: bytes) -> None:
        if self.error is not None:
            raise self.error
        self.committed.append(change)

    async def try_commit(self, changes: list[bytes]) -> None:
        self.committed += changes


class FakeEtcdControl:
    def __init__(self) -> None:
        self.plane = FakePlane()
        self.status: object = None


class FakeRaftControl(FakeEtcdControl):
    """The leader of voter 2 and learners 3 and 4."""

    def __init__(self) -> None:
        super().__init__()
        roles = {1: "leader", 2: "voter", 3: "learner", 4: "learner"}
        self.status = SimpleNamespace(list_roles=lambda: roles)
        self.is_leader = True
        self.calls: list[tuple[str, dict[str, Any]]] = []
        self.reply: dict[str, Any] | ClientError = {}

    async def resign(self) -> None:
        self.is_leader = False

    @contextlib.asynccontextmanager
    async def open_client(self, _timeout_ms: int) -> AsyncIterator[FakeRaftControl]:
        yield self

    async def call(self, op: str, **arguments: Any) -> dict[str, Any]:
        self.calls.append((op, arguments))
        if isinstance(self.reply, ClientError):
            raise self.reply
        return {"id": 1, "ok": True, **self.reply}


@pytest.fixture
def control() -> FakeRaftControl:
    return FakeRaftControl()


def make_admin(control: Any) -> MembershipAdmin:
    return MembershipAdmin(control)


async def catch(command: Awaitable[object]) -> ClusterChangeRejected:
    with pytest.raises(ClusterChangeRejected) as caught:
        await command
    return caught.value


async def test_removal_and_transfer_are_forwarded_and_logged_with_their_requester(
    control: FakeRaftControl, caplog: pytest.LogCaptureFixture
) -> None:
    control.reply = {"leader": 2, "members": []}
    assert await make_admin(control).remove(3, by="alice") == {"members": []}
    assert await make_admin(control).transfer(2, by="bob") == {"leader": 2}
    assert control.calls == [
        ("member_change", {"changes": [{"kind": "remove", "node": 3}]}),
        ("transfer", {"target": 2}),
    ]
    assert [event["by"] for event in list_events(caplog, CHANGED)] == ["alice", "bob"]


async def test_node_that_has_left_can_be_forgotten_as_a_holder() -> None:
    control = FakeEtcdControl()
    control.plane.left_nodes.append(5)
    await make_admin(control).forget(5, by="alice")
    assert control.plane.left_nodes == []


async def test_failed_removal_reports_whether_it_may_have_happened(
    control: FakeRaftControl, caplog: pytest.LogCaptureFixture
) -> None:
    control.reply = ClientError("no response", remote_code="outcome_unknown", is_certain=False)
    error = await catch(make_admin(control).remove(3, by="alice"))
    assert (error.reason, error.is_certain) == ("outcome_unknown", False)
    assert not list_events(caplog, CHANGED)


async def test_secret_of_a_join_token_is_neither_sent_nor_logged(
    control: FakeRaftControl, caplog: pytest.LogCaptureFixture
) -> None:
    control.reply = {"endpoint": "10.0.0.1:7002", "ca_hash": "00" * 16, "expires_at_s": 99}
    created = await make_admin(control).create_join_token(by="alice")
    token_id = derive_token_id(JoinToken.from_text(created["token"]).secret)
    assert control.calls == [("join_token_create", {"token_id": token_id})]
    assert created["expires_at"] == 99
    assert created["token"] not in str(list_events(caplog, "join token created")[0])


@pytest.mark.parametrize("other", [None, FakeEtcdControl()])
async def test_node_without_raft_changes_no_members(other: object) -> None:
    assert (await catch(make_admin(other).remove(3, by="alice"))).reason == "no_store"


@pytest.mark.parametrize(
    ("node", "text"), [(9, "is not a member"), (2, "is a voter"), (4, "is running")]
)
async def test_only_a_learner_that_is_down_can_be_forgotten(
    control: FakeRaftControl, node: int, text: str
) -> None:
    assert text in (await catch(make_admin(control).forget(node, by="alice"))).message
    assert await make_admin(control).forget(3, by="alice") == {"nodes": [1, 2, 4]}


async def test_any_node_that_is_down_can_be_forgotten_with_etcd() -> None:
    assert await make_admin(FakeEtcdControl()).forget(2, by="alice") == {"nodes": [1, 3, 4]}


async def test_forgetting_needs_a_cluster_and_is_uncertain_without_a_quorum(
    control: FakeRaftControl,
) -> None:
    assert (await catch(make_admin(None).forget(3, by="alice"))).reason == "no_store"
    control.plane.error = ReplicaTimeout("no quorum")
    assert not (await catch(make_admin(control).forget(3, by="alice"))).is_certain


async def test_drain_gives_up_leadership_and_only_its_end_cancels_a_move(
    control: FakeRaftControl,
) -> None:
    admin = make_admin(control)
    control.plane.table.leaving = frozenset({1})
    await admin.drain(is_drained=True, by="alice")
    assert (admin.is_drained, control.is_leader, control.plane.committed) == (True, False, [])
    control.is_leader = True
    await admin.drain(is_drained=False, by="alice")
    assert (admin.is_drained, control.is_leader) == (False, True)
    assert control.plane.committed == [pack_leaving(1, is_leaving=False)]


async def test_node_without_a_cluster_is_drained_and_a_repeated_drain_is_not_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    admin = make_admin(None)
    for is_drained in (False, True, True, False):
        await admin.drain(is_drained=is_drained, by="alice")
    assert caplog.messages == ["node back in rotation", "node drained", "node back in rotation"]


async def test_uploads_are_moved_only_if_there_are_peers(control: FakeRaftControl) -> None:
    await make_admin(control).move_uploads()
    assert control.plane.committed == [pack_leaving(1, is_leaving=True)]
    control.plane.cache_nodes = [1]
    for alone in (control, None):
        assert "has no peers" in (await catch(make_admin(alone).move_uploads())).message


@pytest.mark.parametrize(
    ("error", "is_certain"), [(UploadsMoving("3 left"), True), (ReplicaTimeout("no quorum"), False)]
)
async def test_unfinished_move_is_reported_with_its_cause(
    control: FakeRaftControl, error: NeuroCacheError, *, is_certain: bool
) -> None:
    control.plane.error = error
    rejected = await catch(make_admin(control).move_uploads())
    assert (rejected.reason, rejected.is_certain) == (error.code, is_certain)
