"""Layout of a cluster's keys in etcd, and the format of its head record.

    /neurocache/CLUSTER/head                     JSON: the log ID and the current snapshot
    /neurocache/CLUSTER/log/GENERATION/WRITER/N  one command of neuro.cluster.metadata
    /neurocache/CLUSTER/nodes/ID                 empty; attached to the node's lease
    /neurocache/CLUSTER/state/GENERATION.ID/N    one chunk of a snapshot
    /neurocache/CLUSTER/tail                     the key of the newest command
    /neurocache/CLUSTER/user/KEY                 a key of the KV store

Commands are ordered by etcd revision, not by name. Everything before `state/` is watched as one
range, so all nodes see commands and lease expiries in the same order.

A command is written only if the head is still the one its writer knows. Commands of generation G
therefore lie between heads G and G + 1, and a snapshot stored by a node that knew head G covers all
generations before G.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import Any, Final

from neuro.errors import NeuroCacheError

FORMAT_VERSION: Final = 4


class EtcdStateWrong(NeuroCacheError):
    """The cluster state in etcd is corrupt or has an unsupported format version."""

    code = "etcd_state_wrong"


@dataclass(frozen=True, slots=True)
class Head:
    """Root record of a cluster in etcd, which identifies its log and its current snapshot.

    Attributes:
        generation: Counter that increases with each snapshot.
        revision: The last etcd revision that the snapshot covers, or 0 if there is no snapshot.
        writer: ID of the node that stored the snapshot.
        piece_count: Number of chunks in the snapshot.
    """

    identity: str
    version: int = FORMAT_VERSION
    generation: int = 0
    revision: int = 0
    writer: int = 0
    piece_count: int = 0
    digest: str = ""

    def to_bytes(self) -> bytes:
        """Encode the record as JSON."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Head:
        """Decode a head record from JSON.

        Raises:
            EtcdStateWrong: The record is malformed or has another format version.
        """
        try:
            fields: dict[str, Any] = json.loads(data)
            version = fields["version"]
            made = cls(**fields) if version == FORMAT_VERSION else None
        except (ValueError, KeyError, TypeError) as error:
            raise EtcdStateWrong("cannot parse the cluster's head record in etcd") from error
        if made is None:
            raise EtcdStateWrong(
                f"the cluster state in etcd has format {version}, but this build supports format "
                f"{FORMAT_VERSION}"
            )
        return made


class KeyLayout:
    """Builder of the etcd key names of one cluster."""

    def __init__(self, cluster: str) -> None:
        self.prefix = f"/neurocache/{cluster}/".encode()
        self.user = self.prefix + b"user/"
        self.head = self.prefix + b"head"
        self.watched_end = self.prefix + b"o"  # Sorts after head, log and nodes; before state.
        self.log = self.prefix + b"log/"
        self.nodes = self.prefix + b"nodes/"
        self.states = self.prefix + b"state/"
        self.tail = self.prefix + b"tail"

    def node(self, node: int) -> bytes:
        """Return the etcd key that exists while the node with this ID holds its lease."""
        return self.nodes + b"%d" % node

    def node_of(self, key: bytes) -> int:
        """Return the node ID in a `nodes/ID` etcd key."""
        return int(key[len(self.nodes) :])

    def log_of(self, generation: int) -> bytes:
        """Return the etcd key prefix of the commands written after snapshot number `generation`."""
        return self.log + b"%08x/" % generation

    def state_of(self, generation: int, writer: int | None = None) -> bytes:
        """Return the etcd key prefix of the chunks of snapshot number `generation`.

        With `writer`, the prefix covers only the chunks stored by the node with that ID.
        """
        start = self.states + b"%08x." % generation
        return start if writer is None else start + b"%d/" % writer


def end_of(prefix: bytes) -> bytes:
    """Return the exclusive range end for a key prefix, whose last byte must not be 0xff."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
