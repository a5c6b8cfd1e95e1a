"""Schemas of the results of cluster changes, and of round-trip times."""

from __future__ import annotations

from typing import Annotated, Literal, TypedDict


class NewJoinToken(TypedDict):
    """A single-use token for `neurocache join`."""

    token: str
    expires_at: Annotated[int, "Unix time"]


class RoundTrip(TypedDict):
    """The round-trip time from this node to one member."""

    node: int
    rtt_s: Annotated[float | None, "Null if the member did not accept the connection within 2 s"]


class RoundTrips(TypedDict):
    """The round-trip times from this node to the other members."""

    members: list[RoundTrip]


class Leader(TypedDict):
    """The current leader."""

    leader: int


class NodeList(TypedDict):
    """The IDs of the members of a cluster on etcd."""

    nodes: list[int]


class KnownMember(TypedDict):
    """A cluster member."""

    node: int
    role: Literal["voter", "learner"]
    leader: bool
    raft_address: str
    client_address: str
    version: Annotated[int, "Highest protocol version that the member supports; 0 if not reported"]


class MemberList(TypedDict):
    """The cluster members after a change."""

    members: list[KnownMember]
