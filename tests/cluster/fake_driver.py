"""Fakes of a Raft driver and its transport, whose membership and leader a test sets directly."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import pytest

from neuro.kvstore.log.member_identity_file import new_identity
from neuro.kvstore.replica.interfaces import ReplicaListener
from neuro.kvstore.transport import DialState
from neuro.raft import Configuration, Message
from neuro.util.tasks import Changes


def make_address(node: int) -> str:
    return f"10.0.0.{node}:7001 {make_endpoint(node)}"


def make_endpoint(node: int) -> str:
    return f"10.0.0.{node}:7002"


def make_configuration(*voters: int, **fields: Any) -> Configuration:
    members = (*voters, *fields.get("learners", ()))
    addresses = tuple((node, make_address(node)) for node in members)
    return Configuration(voters=voters, addresses=addresses, **fields)


def list_events(caplog: pytest.LogCaptureFixture, event: str) -> list[dict[str, Any]]:
    """Return the fields of each log record with this message."""
    return [vars(record) for record in caplog.records if record.getMessage() == event]


@dataclass
class FakeNode:
    id: int
    configuration: Configuration
    leader: int = 0
    term: int = 1
    is_change_pending: bool = False
    is_removed: bool = False


class FakeDriver:
    def __init__(self, node: int, configuration: Configuration, leader: int = 0) -> None:
        self.node = FakeNode(node, configuration, leader)
        self.seeds: dict[int, str] = {}
        self.member_changes = Changes()
        self.listeners: list[ReplicaListener] = []
        self.vote_gate = SimpleNamespace(is_voteless=False, is_decided=False)
        self.storage = SimpleNamespace(identity=new_identity("test", node, is_voteless=False))
        self.router = SimpleNamespace(step=self._step)
        self.now_ms = 0
        self.is_over = False
        self.is_corrupt = False
        self.failure: BaseException | None = None
        self._unprocessed: list[Message] = []
        self.processed: list[Message] = []
        """Messages that were given to the Raft core and followed by a `wake`."""

    def _step(self, message: Message, _now_ms: int) -> None:
        self._unprocessed.append(message)

    def wake(self) -> None:
        self.processed += self._unprocessed
        self._unprocessed.clear()

    def address_of(self, node: int) -> str:
        return dict(self.node.configuration.addresses).get(node) or self.seeds.get(node, "")

    def subscribe(self, listener: ReplicaListener) -> Callable[[], None]:
        self.listeners.append(listener)
        return lambda: self.listeners.remove(listener)

    def fail(self, error: BaseException) -> None:
        self.is_over = True
        self.failure = error

    def set_configuration(self, configuration: Configuration) -> None:
        self.node.configuration = configuration
        self.member_changes.notify()

    def set_leader(self, leader: int) -> None:
        self.node.leader = leader
        self.member_changes.notify()


class FakeTransport:
    def __init__(self, address: str = "") -> None:
        self.address = address
        self.links: dict[int, DialState] = {}
        self.blocked: set[int] = set()
        self.key_list: object = None
        self.channel_factory = SimpleNamespace(accept_keys=self._accept_keys)
        self.is_muted = False
        self.is_isolated = False
        self.duplicates: set[str] = set()
        """Addresses at which a process with this member's ID runs."""
        self.was_muted_during_probe = False

    def _accept_keys(self, key_list: object) -> None:
        self.key_list = key_list

    def peers(self) -> Sequence[SimpleNamespace]:
        return [SimpleNamespace(node=node, state=state) for node, state in self.links.items()]

    def block_nodes(self, nodes: set[int]) -> None:
        self.blocked = nodes

    async def is_duplicate(self, address: str) -> bool:
        await asyncio.sleep(0)
        self.was_muted_during_probe = self.is_muted
        return address in self.duplicates

    async def isolate(self) -> None:
        self.is_isolated = True
