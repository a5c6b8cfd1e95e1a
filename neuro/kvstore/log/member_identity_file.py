"""The identity file: which member owns a data directory, and whether it may vote.

`disk_id` is generated when the directory is first used. A member that returns with a different one
has lost its votes and log. `incarnation` increases on every start and begins at the time of first
use, so a wiped directory has a higher one than its predecessor. `member.disk_loss_guard` decides
when a member may vote.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from hashlib import blake2b
from typing import Final

from neuro.errors import NeuroCacheError
from neuro.kvstore.log.filesystem_interface import Disk, replace_file
from neuro.native import crc32c
from neuro.raft import NodeId, Term

NAME: Final = "identity.json"
COPY_NAME: Final = "identity-copy.json"
FILE_BYTES: Final = 4_096
"""Both files are padded with spaces to this size. A cluster name has at most 63 characters."""
_BOOTSTRAP_ID_BYTES: Final = 8


def make_bootstrap_id(cluster_id: str, initial_members: Sequence[NodeId]) -> str:
    """Return the bootstrap ID for a cluster with these initial members.

    Several members must derive it from their shared configuration. A single member picks a random
    one, so that bootstrapping again after a disk loss cannot be confused with the old cluster.
    """
    if len(initial_members) == 1:
        return secrets.token_hex(_BOOTSTRAP_ID_BYTES)
    common = json.dumps([cluster_id, *sorted(initial_members)])
    return blake2b(common.encode(), digest_size=_BOOTSTRAP_ID_BYTES).hexdigest()


class IdentityError(NeuroCacheError):
    """The identity file is corrupt or does not match the other files in its directory."""

    code = "identity_wrong"


class WrongMember(IdentityError):
    """The data directory is intact but belongs to another member: `node` of `cluster_id`."""

    code = "wrong_member"
    cluster_id: str = ""
    node: NodeId = 0


@dataclass(frozen=True, slots=True)
class Identity:
    """Persistent record of which Raft member owns a data directory, and whether it may vote.

    Attributes:
        disk_id: Random ID generated when the directory is first used.
        incarnation: Counter that increases on every process start.
        is_complete: False until the directory holds a log.
        is_voteless: The member started with an empty or older directory and may have lost votes and
            entries, so it must not vote yet.
        vote_floor: The member never votes in this term or an earlier one.
    """

    cluster_id: str
    node: NodeId
    disk_id: str
    incarnation: int
    is_complete: bool
    is_voteless: bool
    vote_floor: Term

    def started(self) -> Identity:
        """Return a copy with the process start counter, `incarnation`, increased by 1."""
        return replace(self, incarnation=self.incarnation + 1)


def new_identity(
    cluster_id: str, node: NodeId, *, is_voteless: bool, incarnation: int = 0
) -> Identity:
    """Create the member identity for an empty data directory, with a random disk ID.

    Args:
        is_voteless: Whether the member must not vote yet, because it may have lost a former disk.
        incarnation: Initial value of the counter that each process start increments.
    """
    return Identity(cluster_id, node, secrets.token_hex(8), incarnation, False, is_voteless, 0)


def save_identity(disk: Disk, identity: Identity) -> None:
    """Durably write which member owns this data directory, to the identity file and its backup
    copy.

    Both are overwritten in place, so that a member can start on a full disk. At any moment, one of
    them is intact. The main file is written first, so it is the newer one if both are intact.

    Raises:
        OSError: The write failed. A restart finds either the old or the new identity.
    """
    body = json.dumps(asdict(identity))
    text = json.dumps({"crc32c": crc32c(body.encode()), "identity": body})
    content = text.encode().ljust(FILE_BYTES)
    if NAME in disk.names():
        # Repair the copy after any earlier crash before overwriting the primary file.
        _write(disk, COPY_NAME, _read_intact(disk)[0])
    _write(disk, NAME, content)
    _write(disk, COPY_NAME, content)


def load_identity(disk: Disk) -> Identity | None:
    """Read the identity of a data directory, or return None if it has none.

    Raises:
        IdentityError: Both the file and its copy are corrupt.
    """
    return _read_intact(disk)[1] if NAME in disk.names() else None


def verify_identity(disk: Disk) -> Identity | None:
    """Read which member owns a data directory, and check that both copies of that record agree.

    Returns None for a directory without an identity file.

    Raises:
        IdentityError: The file and its copy differ, or both are corrupt.
    """
    identity = load_identity(disk)
    if COPY_NAME in disk.names() and _read(disk, COPY_NAME) != _read(disk, NAME):
        raise IdentityError(f"`{NAME}` and `{COPY_NAME}` differ; the next start repairs this")
    return identity


def _read_intact(disk: Disk) -> tuple[bytes, Identity]:
    content = _read(disk, NAME)
    try:
        return content, _decode(content)
    except IdentityError:
        if COPY_NAME not in disk.names():
            raise
        copy = _read(disk, COPY_NAME)
        return copy, _decode(copy)


def _decode(content: bytes) -> Identity:
    try:
        outer = json.loads(content)
        body = outer["identity"]
        if crc32c(body.encode()) != outer["crc32c"]:
            raise ValueError("checksum mismatch")
        return Identity(**json.loads(body))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise IdentityError(f"`{NAME}` is corrupt ({error})") from error


def _read(disk: Disk, name: str) -> bytes:
    """Return a file's contents, or empty bytes if it does not exist."""
    if name not in disk.names():
        return b""
    file = disk.open(name)
    try:
        return file.read(0, file.size_bytes)
    finally:
        file.close()


def _write(disk: Disk, name: str, content: bytes) -> None:
    """Write a file durably, in place if its size is unchanged."""
    if len(_read(disk, name)) != len(content):
        replace_file(disk, name, content)
        return
    file = disk.open(name)
    try:
        file.write(0, content)
        file.sync()
    finally:
        file.close()
