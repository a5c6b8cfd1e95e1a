"""The facts of a request that the engine has not read: a supposed one, or another node's.

Owns the one record of them, with the names of RequestEvent, so that rules, forwarding and
explanations ask both alike; and who asks where no client does.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.native import RequestEvent

STRANGER: Final = "192.88.99.1"
"""The client of what this node asks for everybody. To an origin, a request without one comes from
the machine of the proxy, which may read more than others. Nobody has this address, and none will
(RFC 7526); those for documentation are private ones to Python's `ipaddress` and its kin."""


@dataclass(slots=True, kw_only=True)
class RequestFacts:
    """What decisions about a request are made of; see RequestEvent in _core/engine.pyi."""

    method: bytes
    target: bytes
    authority: bytes
    key: bytes
    client_address: str
    scheme: bytes = b"http"
    is_relayed: bool = False
    minor_version: int = 1
    fetch: int = 0
    """That the engine has begun for it; 0: none."""
    asker: int = 0
    """The node that asks here for a client, or made us ask; 0: none."""


def is_for_everybody(facts: AnyRequest) -> bool:
    """Whether no client gets the answer, but all may: this node asks, or another one made it."""
    return facts.client_address == STRANGER


def asker_of(facts: object) -> int:
    """That node; 0: a client asks here."""
    return facts.asker if isinstance(facts, RequestFacts) else 0


if TYPE_CHECKING:
    AnyRequest = RequestEvent | RequestFacts
