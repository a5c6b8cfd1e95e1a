"""Where things are in etcd.

Owns names of keys and the bytes of the head. Never speaks to etcd.

    /neurocache/GROUP/head                      JSON: the log's identity, and which state is stored
    /neurocache/GROUP/log/GENERATION/WRITER/N   one command, as neuro.cluster.metadata writes it
    /neurocache/GROUP/nodes/ID                  the node's load; goes with its lease
    /neurocache/GROUP/state/GENERATION.ID/N     a piece of a stored state

Commands are in the order of their revisions, whatever their names. Everything before `state/` is
watched as one range, so that nodes see commands and ends of leases in one order.

A command is written only while the head is the one that its writer knows. So those of generation G
lie between heads G and G + 1, and a state that was stored by somebody who knew head G covers all
generations before G.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import Any, Final

from neuro.errors import NeuroCacheError

FORMAT_VERSION: Final = 1


class EtcdStateWrong(NeuroCacheError):
    """What lies in etcd is of another version, or damaged."""

    code = "etcd_state_wrong"


@dataclass(frozen=True, slots=True)
class Head:
    """The root of a group's state. `revision`: what the stored state covers; 0: there is none."""

    identity: str
    version: int = FORMAT_VERSION
    generation: int = 0
    revision: int = 0
    writer: int = 0
    piece_count: int = 0
    digest: str = ""

    def to_bytes(self) -> bytes:
        """For etcd; people may read it."""
        return json.dumps(asdict(self)).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> Head:
        """What `to_bytes` gave.

        Raises:
            EtcdStateWrong: it is another version's, or nobody's.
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


class Layout:
    """Names of one group's keys."""

    def __init__(self, group: str) -> None:
        self.prefix = f"/neurocache/{group}/".encode()
        self.head = self.prefix + b"head"
        self.watched_end = self.prefix + b"o"  # behind head, log and nodes; before state
        self.log = self.prefix + b"log/"
        self.nodes = self.prefix + b"nodes/"
        self.states = self.prefix + b"state/"

    def node(self, node: int) -> bytes:
        """The key that lives as long as the node's lease."""
        return self.nodes + b"%d" % node

    def node_of(self, key: bytes) -> int:
        """Whose key it is."""
        return int(key[len(self.nodes) :])

    def log_of(self, generation: int) -> bytes:
        """Where commands of a generation begin."""
        return self.log + b"%08x/" % generation

    def state_of(self, generation: int, writer: int | None = None) -> bytes:
        """Where the pieces of a state begin; without a writer, those of all."""
        start = self.states + b"%08x." % generation
        return start if writer is None else start + b"%d/" % writer


def end_of(prefix: bytes) -> bytes:
    """The end of the range of all keys with the prefix; its last byte is never 0xff here."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
