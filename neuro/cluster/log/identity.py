"""Who this data directory belongs to, and whether its member may vote.

Owns the identity file and its copy. Never decides when a member may vote: that is `ballot`.
`disk_id` is drawn when the directory is first used: a member that comes back with another one has
lost its promises. `incarnation` rises with every start: it counts from the moment the directory was
first used, so that one that was emptied is later than the one before it.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from hashlib import blake2b
from typing import Final

from neuro.cluster.log.disk import Disk, replace_file
from neuro.errors import NeuroCacheError
from neuro.native import crc32c
from neuro.raft import NodeId, Term

NAME: Final = "identity.json"
COPY_NAME: Final = "identity-copy.json"
FILE_BYTES: Final = 4_096
"""Both files are filled up with spaces to that size; a group's name has at most 63 letters."""
_GROUP_BYTES: Final = 8


def name_group(cluster_id: str, founders: Sequence[NodeId]) -> str:
    """What `Configuration.group` is in a group that begins with these founders.

    Several can only name it by what they have in common. One alone draws the name: should its disk
    be lost, what it founds next is not the group that others may still hold.
    """
    if len(founders) == 1:
        return secrets.token_hex(_GROUP_BYTES)
    common = json.dumps([cluster_id, *sorted(founders)])
    return blake2b(common.encode(), digest_size=_GROUP_BYTES).hexdigest()


class IdentityError(NeuroCacheError):
    """The identity file is damaged, or does not belong to the files beside it."""

    code = "identity_wrong"


class WrongMember(IdentityError):
    """The directory is whole, and belongs to this `node` of this `cluster_id`, not to who asked."""

    code = "identity_other"
    cluster_id: str = ""
    node: NodeId = 0


@dataclass(frozen=True, slots=True)
class Identity:
    """What a member knows about itself before it reads its log.

    `is_complete` is false until the directory holds a log. While `is_voteless`, the member
    may have forgotten votes and entries; votes of `vote_floor` and below are never given.
    """

    cluster_id: str
    node: NodeId
    disk_id: str
    incarnation: int
    is_complete: bool
    is_voteless: bool
    vote_floor: Term

    def started(self) -> Identity:
        """The same, one start later."""
        return replace(self, incarnation=self.incarnation + 1)


def new_identity(
    cluster_id: str, node: NodeId, *, is_voteless: bool, incarnation: int = 0
) -> Identity:
    """The identity of an empty directory, whose first start will be one above `incarnation`."""
    return Identity(cluster_id, node, secrets.token_hex(8), incarnation, False, is_voteless, 0)


def save_identity(disk: Disk, identity: Identity) -> None:
    """Makes it durable, in the room that the last one had: a member starts on a full disk, too.

    At every moment the file or its copy is whole. The file is written first, so it is the newer
    one wherever both are.

    Raises:
        OSError: the old one, or this one, is what a restart will find.
    """
    body = json.dumps(asdict(identity))
    text = json.dumps({"crc32c": crc32c(body.encode()), "identity": body})
    content = text.encode().ljust(FILE_BYTES)
    if NAME in disk.names():
        # Whatever a crash has left of the two: the copy is whole before the file is written over.
        _write(disk, COPY_NAME, _find_whole(disk)[0])
    _write(disk, NAME, content)
    _write(disk, COPY_NAME, content)


def load_identity(disk: Disk) -> Identity | None:
    """The identity of the directory, None when it has none.

    Raises:
        IdentityError: the file is damaged, and so is its copy.
    """
    return _find_whole(disk)[1] if NAME in disk.names() else None


def verify_identity(disk: Disk) -> Identity | None:
    """As `load_identity`, but does not put up with damage that the copy makes good.

    Raises:
        IdentityError: the file and its copy differ, or both are damaged.
    """
    identity = load_identity(disk)
    if COPY_NAME in disk.names() and _read(disk, COPY_NAME) != _read(disk, NAME):
        raise IdentityError(f"`{NAME}` and `{COPY_NAME}` differ; the next start repairs this")
    return identity


def _find_whole(disk: Disk) -> tuple[bytes, Identity]:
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
    """What the file holds; nothing when there is none."""
    if name not in disk.names():
        return b""
    file = disk.open(name)
    try:
        return file.read(0, file.size_bytes)
    finally:
        file.close()


def _write(disk: Disk, name: str, content: bytes) -> None:
    """In place where the file has that size already."""
    if len(_read(disk, name)) != len(content):
        replace_file(disk, name, content)
        return
    file = disk.open(name)
    try:
        file.write(0, content)
        file.sync()
    finally:
        file.close()
