"""The interface of the system table, and the parts that its implementations share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import defaultdict
from typing import TYPE_CHECKING

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.cluster.metadata.owners import Owner, get_owner

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from neuro.config import Config


class SystemTable(ABC):
    """A table of small values with `/`-separated names. Use it from the event loop only.

    Reads are local. Writes are durable, and raise `OSError` or `NeuroCacheError` if they fail.
    """

    def __init__(self) -> None:
        self._listeners: defaultdict[Owner, Signal[[list[str]]]] = defaultdict(Signal)

    @abstractmethod
    def get(self, name: str) -> bytes:
        """Return an entry's value, which is empty if the entry does not exist."""

    @abstractmethod
    def items(self, prefix: str) -> dict[str, bytes]:
        """Return the entries whose names start with `prefix`, without scanning other owners."""

    @abstractmethod
    async def put(self, name: str, value: bytes | None) -> None:
        """Store a value, or delete the entry if `value` is None."""

    @abstractmethod
    async def create(self, name: str, value: bytes) -> None:
        """Like `put`, but keep an existing entry. Of concurrent calls, the first one wins."""

    @abstractmethod
    async def discard(self, name: str, value: bytes) -> None:
        """Delete an entry if it still has this value."""

    @abstractmethod
    async def try_lock(self, seconds: int) -> bool:
        """Try to lock ACME issuance to this node for `seconds`; return whether that worked."""

    @abstractmethod
    async def unlock(self) -> None:
        """Release the ACME issuance lock if this node holds it."""

    @abstractmethod
    async def wait_current(self) -> None:
        """Wait until all entries stored before this node started are available."""

    def watch(self, owner: Owner, listener: Callable[[list[str]], None]) -> Callable[[], None]:
        """Pass the names of an owner's changed entries to `listener`; return an unsubscriber."""
        return self._listeners[owner].watch(listener)

    def _notify(self, names: Iterable[str]) -> None:
        by_owner = defaultdict(list)
        for name in names:
            by_owner[get_owner(name)].append(name)
        for owner, changed in by_owner.items():
            self._listeners[owner](changed)


def split_parts(prefix: str, data: bytes) -> list[tuple[str, bytes]]:
    """Split a file into numbered entries below `prefix`."""
    return [
        (f"{prefix}{number:03}", data[at : at + SYSTEM_VALUE_BYTES_MAX])
        for number, at in enumerate(range(0, len(data), SYSTEM_VALUE_BYTES_MAX))
    ]


def join_parts(entries: Mapping[str, bytes], prefix: str, size_bytes: int) -> bytes | None:
    """Return the file that `split_parts` has split, or None while a part is missing."""
    parts = [part for name, part in sorted(entries.items()) if name.startswith(prefix)]
    if sum(map(len, parts)) < size_bytes:
        return None
    return b"".join(parts)


def is_cluster_traffic_private(config: Config) -> bool:
    """Whether control plane traffic uses TLS or only loopback, so that it can carry secrets."""
    cluster = config.cluster
    if cluster.control_plane:
        is_loopback = all(endpoint.is_loopback for endpoint in cluster.control_plane)
        return is_loopback or config.etcd.tls_ca_file is not None
    # Without TLS, any client that reaches the KV store can copy its state.
    is_loopback = cluster.raft_bind.is_loopback and cluster.client_bind.is_loopback
    return is_loopback or cluster.tls_certificate_file is not None
