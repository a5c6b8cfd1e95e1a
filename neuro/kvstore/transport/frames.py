"""Frames of the peer protocol: handshake, message batches, snapshot transfers and calls.

The connecting side sends messages and the accepting side only responds to the handshake, so each
direction between two members has its own connection.

    -> {"hello": [version, cluster, node, incarnation, to, channel type, address, bootstrap ID]}
    <- {"welcome": [version, cluster, node, incarnation]}   or   {"reject": reason}

    type "messages"     -> {"c": cluster, "i": incarnation, "g": bootstrap ID, "v": version,
                            "m": [message, ...]}  ...
    type "snapshot"     -> {"c", "i", "g", "offer": [message, size, digest]}
                        <- {"c", "i", "g", "at": offset}
                        -> {"c", "i", "g", "at": offset, "part": bytes}  ...
                        -> {"c", "i", "g", "end": true}
                        <- {"c", "i", "g", "done": true}    or   {"reject": reason}
    type "calls"        -> {"c", "i", "g", "call": [number, request]}  ...
                        <- {"c", "i", "g", "call": [number, reply]}  ...  in any order
                        -> {"c", "i", "g", "cancel": number}          the call gets no reply

Every frame carries the cluster name and the sender's incarnation, which exposes a rebuilt member or
a second process on a copied disk. The bootstrap ID keeps clusters with the same name apart. Unknown
keys are ignored for forward compatibility.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NoReturn

from neuro.framing import FRAME_BYTES_MAX, HEADER_BYTES, FrameDecoder, FrameEncoder
from neuro.kvstore.replica.feature_versions import FIRST_VERSION, VERSION
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.kvstore.transport.channel import MessageMalformed, PeerRejected
from neuro.kvstore.transport.codec import INTEGER_MAX, decode_message, encode_message
from neuro.raft import Message, NodeId
from neuro.raft.messages import InstallSnapshot

PROTOCOL_VERSION: Final = 4
HELLO_BYTES_MAX: Final = 4_096
"""Size limit of the first frame from an unverified peer, far above what a hello needs."""
TEXT_CHARS_MAX: Final = 512
DIGEST_BYTES_MAX: Final = 64
MESSAGES_PER_FRAME_MAX: Final = 4_096

Frame = dict[str, Any]


class ChannelType(StrEnum):
    """Purpose of a peer connection: Raft messages, one snapshot transfer, or calls."""

    MESSAGES = "messages"
    SNAPSHOT = "snapshot"
    CALLS = "calls"


@dataclass(frozen=True, slots=True)
class Member:
    """Identity of a member process. `incarnation` is a counter that increases on every start."""

    cluster_id: str
    node: NodeId
    incarnation: int


@dataclass(frozen=True, slots=True)
class Hello:
    """Handshake frame sent by the connecting member.

    It includes the sender's own `address` and its bootstrap ID, which distinguishes clusters with
    the same name and is empty if the sender has no log yet.
    """

    version: int
    member: Member
    to: NodeId
    channel_type: ChannelType
    address: str
    bootstrap_id: str


_encoder: Final = FrameEncoder()


def encode_hello(hello: Hello) -> bytes:
    """Encode the hello frame that starts a peer connection."""
    who = hello.member
    values: list[object] = [hello.version, who.cluster_id, who.node, who.incarnation]
    values += [hello.to, str(hello.channel_type), hello.address, hello.bootstrap_id]
    return _encoder.encode({"hello": values})


def decode_hello(frame: Frame) -> Hello:
    """Decode the hello frame that starts a peer connection.

    Raises:
        MessageMalformed: The frame is not a valid hello.
    """
    values = frame.get("hello")
    if len(frame) != 1 or type(values) is not list or not values:
        _reject("hello")
    version = _integer(values[0])
    if version != PROTOCOL_VERSION:
        # Other versions may have other fields. Only the version is needed to reject them.
        return Hello(version, Member("", 0, 0), 0, ChannelType.MESSAGES, "", "")
    if len(values) != 8:
        _reject("hello")
    member = Member(_text(values[1]), _integer(values[2]), _integer(values[3]))
    try:
        channel_type = ChannelType(_text(values[5]))
    except ValueError:
        _reject("channel_type")
    return Hello(
        version, member, _integer(values[4]), channel_type, _text(values[6]), _text(values[7])
    )


def encode_welcome(member: Member) -> bytes:
    """Encode the frame that accepts a peer's hello."""
    values = [PROTOCOL_VERSION, member.cluster_id, member.node, member.incarnation]
    return _encoder.encode({"welcome": values})


def decode_welcome(frame: Frame) -> Member:
    """Decode a welcome frame and return the identity of the accepting member.

    Raises:
        MessageMalformed: The frame is not a valid welcome of this protocol version.
    """
    values = frame.get("welcome")
    if len(frame) != 1 or type(values) is not list or len(values) != 4:
        _reject("welcome")
    if _integer(values[0]) != PROTOCOL_VERSION:
        _reject("version")
    return Member(_text(values[1]), _integer(values[2]), _integer(values[3]))


def encode_rejection(reason: str) -> bytes:
    """Encode the frame that rejects a handshake or a transfer with a stable reason code."""
    return _encoder.encode({"reject": reason[:TEXT_CHARS_MAX]})


def decode_rejection(frame: Frame) -> str | None:
    """Return the reason code of a rejection frame, or None for any other frame."""
    return _text(frame["reject"]) if "reject" in frame else None


class FrameWriter:
    """Encodes post-handshake frames, tagging each with the sender's identity."""

    def __init__(self, member: Member, version: int = VERSION) -> None:
        """Create a writer. Frames include the feature version unless it is the first one."""
        self._mark: Frame = {"c": member.cluster_id, "i": member.incarnation, "g": ""}
        if version > FIRST_VERSION:
            self._mark["v"] = version

    @property
    def bootstrap_id(self) -> str:
        """ID that distinguishes clusters with the same name; empty while this member has no log."""
        return str(self._mark["g"])

    @bootstrap_id.setter
    def bootstrap_id(self, bootstrap_id: str) -> None:
        self._mark["g"] = bootstrap_id

    def messages(self, values: list[Any]) -> bytes:
        """Encode a frame with a batch of messages from `encode_message`.

        Raises:
            FrameTooLarge, FrameMalformed: The batch exceeds a limit of the frame codec.
        """
        return _encoder.encode({**self._mark, "m": values})

    def offer(self, offer: SnapshotOffer) -> bytes:
        """Encode the frame that starts a snapshot transfer."""
        values = [encode_message(offer.message), offer.size_bytes, offer.digest]
        return _encoder.encode({**self._mark, "offer": values})

    def resume_at(self, offset: int) -> bytes:
        """Encode the reply that gives the offset at which a snapshot transfer resumes."""
        return _encoder.encode({**self._mark, "at": offset})

    def chunk(self, offset: int, data: bytes) -> bytes:
        """Encode one chunk of a snapshot file."""
        return _encoder.encode({**self._mark, "at": offset, "part": data})

    def end(self) -> bytes:
        """Encode the frame that follows the last snapshot chunk."""
        return _encoder.encode({**self._mark, "end": True})

    def done(self) -> bytes:
        """Encode the reply that confirms a snapshot is verified and durable."""
        return _encoder.encode({**self._mark, "done": True})

    def call(self, number: int, body: object) -> bytes:
        """Encode the request or the reply of a call."""
        return _encoder.encode({**self._mark, "call": [number, body]})

    def cancel(self, number: int) -> bytes:
        """Encode the cancellation of a call."""
        return _encoder.encode({**self._mark, "cancel": number})


_REJECTION_HINTS: Final = {
    "cluster_id": "the cluster names differ; check `cluster.name`",
    "bootstrap_id": "the nodes belong to different clusters with the same name",
    "wrong_node": "the address belongs to another node ID; check `--peers`",
    "node_id": "the node ID is invalid or used by both nodes; check `--id`",
    "certificate": "the certificate is not accepted for this node ID",
    "incarnation": "two nodes share an ID, or one started from an old copy of its data",
    "version": "the protocol versions differ",
}


def explain_rejection(reason: str) -> str:
    """Return a rejection code from the wire, followed by its explanation if there is one."""
    return f"{reason} ({_REJECTION_HINTS[reason]})" if reason in _REJECTION_HINTS else reason


def check_bootstrap_id(theirs: object, mine: str) -> None:
    """Raise `PeerRejected` if a peer belongs to a different cluster with the same name.

    The arguments are the IDs assigned when each side's cluster was created. An empty ID, of a
    member without a log, matches any other.
    """
    if theirs != mine and theirs and mine:
        raise PeerRejected(
            "its Raft log belongs to another cluster with the same name; start the node that "
            "should join with an empty data directory and `--join`",
            reason="bootstrap_id",
        )


def check_sender(frame: Frame, member: Member) -> None:
    """Raise `MessageMalformed` unless a frame is from the process that made the handshake.

    The frame's cluster name and incarnation (process start counter) must be those of `member`.
    """
    if frame.get("c") != member.cluster_id:
        _reject("cluster_id")
    if frame.get("i") != member.incarnation or type(frame.get("i")) is not int:
        _reject("incarnation")


def read_version(frame: Frame) -> int:
    """Return the sender's feature version from a frame; see `replica.feature_versions`."""
    return _integer(frame.get("v", FIRST_VERSION))


def decode_messages(frame: Frame, member: Member, to: NodeId) -> list[Message]:
    """Decode a batch of Raft messages, all of which must be from `member` to node `to`.

    Raises:
        MessageMalformed: A message is invalid, so the entire batch must be dropped.
    """
    check_sender(frame, member)
    values = frame.get("m")
    if type(values) is not list or not 1 <= len(values) <= MESSAGES_PER_FRAME_MAX:
        _reject("batch")
    found = [decode_message(value) for value in values]
    for message in found:
        if message.sender != member.node or message.to != to:
            _reject("node_id")
        if isinstance(message, InstallSnapshot):
            _reject("channel_type")
    return found


def decode_offer(frame: Frame, member: Member, to: NodeId) -> SnapshotOffer:
    """Decode the offer that starts a snapshot transfer from `member` to node `to`.

    Raises:
        MessageMalformed: The offer is invalid or has another sender or receiver.
    """
    check_sender(frame, member)
    values = frame.get("offer")
    if type(values) is not list or len(values) != 3 or type(values[0]) is not list:
        _reject("offer")
    message, size_bytes, digest = decode_message(values[0]), _integer(values[1]), values[2]
    if not isinstance(message, InstallSnapshot):
        _reject("offer")
    if message.sender != member.node or message.to != to:
        _reject("node_id")
    if type(digest) is not bytes or len(digest) > DIGEST_BYTES_MAX:
        _reject("digest")
    return SnapshotOffer(message, size_bytes, digest)


def decode_chunk(frame: Frame, member: Member) -> tuple[int, bytes] | None:
    """Decode a snapshot chunk into offset and bytes, or return None for the end frame.

    Raises:
        MessageMalformed: The frame is neither a chunk nor the end.
    """
    check_sender(frame, member)
    if frame.get("end") is True:
        return None
    data = frame.get("part")
    if type(data) is not bytes:
        _reject("part")
    return _integer(frame.get("at")), data


def decode_offset(frame: Frame, member: Member) -> int:
    """Decode the offset at which the receiver wants a snapshot transfer to resume.

    Raises:
        MessageMalformed: The frame contains no valid offset.
    """
    check_sender(frame, member)
    return _integer(frame.get("at"))


def decode_done(frame: Frame, member: Member) -> None:
    """Raise `MessageMalformed` unless the frame confirms a completed snapshot transfer."""
    check_sender(frame, member)
    if frame.get("done") is not True:
        _reject("done")


def decode_call(frame: Frame, member: Member) -> tuple[int, Any]:
    """Decode the number and the body of a request or a reply.

    Raises:
        MessageMalformed: The frame does not belong to a call.
    """
    check_sender(frame, member)
    values = frame.get("call")
    if type(values) is not list or len(values) != 2:
        _reject("call")
    return _integer(values[0]), values[1]


def decode_cancel(frame: Frame, member: Member) -> int:
    """Decode the number of a canceled call. Raises `MessageMalformed`."""
    check_sender(frame, member)
    return _integer(frame.get("cancel"))


class FrameReader:
    """Incremental frame decoder that limits the first frame to `HELLO_BYTES_MAX`."""

    def __init__(self) -> None:
        self._first: bytearray | None = bytearray()
        self._decoder = FrameDecoder(frame_bytes_max=FRAME_BYTES_MAX)

    def read(self, data: bytes) -> Iterator[Frame]:
        """Consume received bytes and yield the frames that they complete.

        Raises:
            FrameError: The data is malformed, and the stream must be closed.
        """
        if self._first is not None:
            self._first += data
            if len(self._first) < HEADER_BYTES:
                return
            size_bytes = HEADER_BYTES + int.from_bytes(self._first[:HEADER_BYTES], "big")
            if size_bytes > HELLO_BYTES_MAX:
                _reject("hello_size")
            if len(self._first) < size_bytes:
                return
            data, self._first = bytes(self._first), None
        self._decoder.feed(data)
        for message, _ in self._decoder:
            yield message


def _reject(reason: str) -> NoReturn:
    raise MessageMalformed(f"malformed peer frame: invalid {reason}", reason=reason)


def _integer(value: object) -> int:
    if type(value) is not int or not 0 <= value <= INTEGER_MAX:
        _reject("integer")
    return value


def _text(value: object) -> str:
    if type(value) is not str or len(value) > TEXT_CHARS_MAX:
        _reject("text")
    return value
