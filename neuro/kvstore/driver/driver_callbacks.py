"""The interface of a Raft member's driver, as seen by its components.

The driver owns the snapshotter, the message router, the housekeeper and other components, and they
call back into it. They depend on `MemberHost` instead of the driver's module to avoid a cycle.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from neuro.kvstore.driver.applier import Applier
    from neuro.kvstore.driver.apply_waiters import Conditions, Waiters
    from neuro.kvstore.driver.disk_loss_guard import VoteGate
    from neuro.kvstore.driver.pending_requests import Intake
    from neuro.kvstore.driver.settings import DriverSettings
    from neuro.kvstore.log.storage import Storage
    from neuro.kvstore.log.wal_writer import WalWriter
    from neuro.kvstore.replica.interfaces import Alarm, LeaderHint
    from neuro.kvstore.replica.transport_interfaces import MemberTransport, SnapshotOffer
    from neuro.raft import Message, Node, NodeId, Options, SnapshotMeta


class VersionTracker(Protocol):
    """The component that tracks which feature version each member supports."""

    def can_apply(self, payloads: Iterable[bytes]) -> bool:
        """Return whether forwarded commands are acceptable at the cluster's feature version."""

    def record_peer_version(self, peer: NodeId, version: int) -> None:
        """Record the feature version that a peer reported."""

    def publish(self) -> None:
        """Propose a log entry with the members' versions if they have changed."""


class Router(Protocol):
    """The component that passes messages between the Raft core and the transport."""

    def step(self, message: Message, now_ms: int) -> None:
        """Feed a received message to the Raft core."""

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages to their recipients."""


class MemberHost(Protocol):
    """State and operations that the components share. `Driver` implements and documents them."""

    loop: asyncio.AbstractEventLoop
    node: Node
    options: Options
    settings: DriverSettings
    storage: Storage
    writer: WalWriter
    transport: MemberTransport
    applier: Applier[Any]
    intake: Intake[Any]
    waiters: Waiters[Any]
    conditions: Conditions
    vote_gate: VoteGate
    seeds: dict[NodeId, str]
    incoming: dict[SnapshotMeta, SnapshotOffer]
    client_port: int
    read_regions: Callable[[], Mapping[NodeId, str]]
    is_over: bool

    @property
    def version(self) -> VersionTracker: ...

    @property
    def router(self) -> Router: ...

    @property
    def now_ms(self) -> int: ...

    @property
    def is_corrupt(self) -> bool: ...

    def address_of(self, node: NodeId) -> str: ...

    def alarms(self) -> tuple[Alarm, ...]: ...

    def leader_hint(self) -> LeaderHint: ...

    def check_running(self) -> None: ...

    def fail(self, error: BaseException) -> None: ...

    def propose_control(self, payload: bytes) -> None: ...

    def suspend_voting(self) -> None: ...

    def run_now(self) -> None: ...

    def wake(self) -> None: ...
