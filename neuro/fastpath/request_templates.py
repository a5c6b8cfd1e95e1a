"""What the engine is taught about a way to ask: which origin, and what becomes of each field.

Owns that answer. Never a rule of its own: it lets the site's forwarder write a request that asks in
this way, and reads off what was done. Whatever cannot be said line by line stays Python's. The
other half is zig/src/fastpath/request_template.zig.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple, cast

from neuro.cache import CacheRequest
from neuro.cache.entry_meta import EntryMeta
from neuro.cache.key import site_key
from neuro.cache.request_decision import CLIENT_CONDITIONALS
from neuro.engine.abi_constants import pack
from neuro.engine.internal_request_info import RequestInfo
from neuro.http.caching.vary import ENCODING
from neuro.http.headers import Headers
from neuro.http.proxying.implicit_vary import IMPLICIT_VARY_NAMES
from neuro.upstream.request import METHODS_WITH_CONTENT

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.http.headers import Header
    from neuro.native import RequestEvent
    from neuro.proxy.site_handler import SiteHandler
    from neuro.upstream.origin_set import Member

PYTHONS: Final = b""
"""The answer that leaves all such requests, or responses, to Python."""
SUPPOSED: Final = b"\xff"
"""With it and its number begins the value of each line whose own value counts for nothing."""

_METHODS: Final = METHODS_WITH_CONTENT | {b"GET", b"DELETE", b"OPTIONS"}
_READ_NAMES: Final = frozenset(
    b"cdn-loop expect max-forwards range transfer-encoding via x-nextjs-data".split()
)
"""What is done with a request depends on their values, or on its path as well."""
_ORIGIN_CONDITIONALS: Final = frozenset((b"if-match", b"if-unmodified-since"))
_PLAIN_OPTIONS: Final = frozenset((b"keep-alive", b"close", b"te"))
_OF_THE_HOP: Final = b"via cdn-loop x-forwarded-for x-forwarded-host x-forwarded-proto".split()


@dataclass(slots=True, kw_only=True)
class _SampleRequest(RequestInfo):
    request: int = 0
    content_length: int | None = 0
    expects_continue: bool = False
    is_upgrade: bool = False


class RequestKind(NamedTuple):
    """All of a request that the verdict on its response depends on."""

    method: bytes
    scheme: bytes
    authority: bytes
    has_implicit_vary: bool = False
    has_own_cookie: bool = False
    is_authorized: bool = False
    unkeyed: frozenset[bytes] = frozenset()

    def to_bytes(self) -> bytes:
        """As the engine hands it back."""
        traits = bytes(ord("0") + is_so for is_so in self[3:6])
        return b" ".join((self.method, self.scheme, self.authority, traits, *sorted(self.unkeyed)))

    @classmethod
    def from_bytes(cls, data: bytes) -> RequestKind:
        """What `to_bytes` gave."""
        method, scheme, authority, traits, *unkeyed = data.split(b" ")
        has_implicit_vary, has_own_cookie, is_authorized = (trait == ord("1") for trait in traits)
        kind = cls(method, scheme, authority, has_implicit_vary, has_own_cookie, is_authorized)
        return kind._replace(unkeyed=frozenset(unkeyed))

    def suppose_facts(self, *, is_relayed: bool = False) -> RequestEvent:
        """Of some request of this kind."""
        key = site_key(
            self.authority, b"/", scheme=self.scheme, has_implicit_vary=self.has_implicit_vary
        )
        facts = _SampleRequest(
            method=self.method,
            target=b"/",
            authority=self.authority,
            key=key,
            client_address="192.0.2.1",
            scheme=self.scheme,
            is_relayed=is_relayed,
        )
        return cast("RequestEvent", facts)

    def suppose_request(self) -> CacheRequest:
        """The same as the cache sees it."""
        names = [*self.unkeyed, *([b"authorization"] if self.is_authorized else [])]
        fields = Headers([(name, SUPPOSED) for name in names])
        key = self.suppose_facts().key
        return CacheRequest(self.method, key, fields, False, self.unkeyed, self.has_own_cookie)


class RequestSignature(NamedTuple):
    """How a request asks: the question of the engine."""

    kind: RequestKind
    is_relayed: bool
    has_body: bool
    lines: list[Header]

    @classmethod
    def from_bytes(cls, upcall: bytes) -> RequestSignature:
        """What follows its subject."""
        is_secure, is_relayed, has_own_cookie, has_body, has_implicit_vary = (
            trait == ord("1") for trait in upcall[:5]
        )
        first, *rest = upcall[5:-1].split(b"\n")
        method, _, authority = first.partition(b" ")
        scheme = b"https" if is_secure else b"http"
        lines = read_lines(rest, frozenset((b"connection",)))
        kind = RequestKind(method, scheme, authority, has_implicit_vary, has_own_cookie)
        return cls(kind, is_relayed, has_body, lines)


def read_lines(texts: Sequence[bytes], told: frozenset[bytes], start: int = 0) -> list[Header]:
    """Lines of a question; those whose values it does not tell get one by which they are known."""
    pairs = (text.partition(b":")[::2] for text in texts)
    return [
        (name, value if name.lower() in told else b"%b%d" % (SUPPOSED, number))
        for number, (name, value) in enumerate(pairs, start)
    ]


def find_route(site: SiteHandler, way: RequestSignature, nodes: Sequence[int]) -> bytes:
    """The answer for the engine.

    Args:
        nodes: those that share content, this one first; empty: it is alone.
    """
    member, kind = site.origins.own.find_plain(), way.kind
    if member is None or not site.is_plain or not _is_plain(way):
        return PYTHONS
    facts = kind.suppose_facts(is_relayed=way.is_relayed)
    is_get = kind.method == b"GET"
    request = site.request_origin(facts, Headers(way.lines))
    sent = site.forwarder.request(facts, kind.method, request.fields, is_cached=is_get).fields
    actions = bytes(_find_actions(way, sent))
    ending = _find_ending(
        way, actions, sent, compresses=bool(site.rules.config.compression.encodings)
    )
    if ending is None:
        return PYTHONS
    if is_get:
        kind = kind._replace(is_authorized=b"authorization" in request.fields)
        kind = kind._replace(unkeyed=request.unkeyed)
    selecting = kind.unkeyed | (IMPLICIT_VARY_NAMES if kind.has_implicit_vary else frozenset())
    return struct.pack("<Q", member.pool.origin.number) + pack(
        _find_host(member),
        site.forwarder.cdn_id,
        ending,
        actions,
        kind.to_bytes(),
        b",".join(sorted(selecting)),
        EntryMeta(rules_digest=site.policy.rules_digest).to_template().end,
        b",".join(b"%d" % node for node in nodes),
    )


def _is_plain(way: RequestSignature) -> bool:
    fields, method = Headers(way.lines), way.kind.method
    if method not in _METHODS or (way.has_body and method not in METHODS_WITH_CONTENT):
        return False
    if fields.has_any(_READ_NAMES) or (method == b"GET" and fields.has_any(_ORIGIN_CONDITIONALS)):
        return False
    if b"x-forwarded-proto" in fields and not way.is_relayed:
        return False  # the operator is told of a proxy that is not believed
    names = [name.lower() for name, _ in way.lines if name.lower() != b"cookie"]
    if len(set(names)) < len(names):
        return False  # Python joins such lines, the engine reads them one by one
    return _PLAIN_OPTIONS.issuperset(map(bytes.lower, fields.list_members(b"connection")))


def _find_actions(way: RequestSignature, sent: Sequence[Header]) -> list[int]:
    """By the letters of `Action` in request_template.zig."""
    special = {b"cookie": "o", b"accept": "a" if way.kind.has_implicit_vary else "k"}
    if way.kind.method == b"GET":
        special |= dict.fromkeys(CLIENT_CONDITIONALS, "c")
    actions = []
    for line in way.lines:
        name = line[0].lower()
        if name == ENCODING:
            actions.append("d" if "e" in actions else "e")
        else:
            actions.append(special.get(name, "k") if line in sent else "d")
    return [ord(action) for action in actions]


def _find_ending(
    way: RequestSignature, actions: bytes, sent: Sequence[Header], *, compresses: bool
) -> bytes | None:
    """The lines behind those that the engine writes; None: it would not write what was sent."""
    dropped = b"de" if compresses else b"d"
    pairs = zip(way.lines, actions, strict=True)
    names = [b"host", *(line[0].lower() for line, does in pairs if does not in dropped)]
    names += _OF_THE_HOP
    if [name.lower() for name, _ in sent[: len(names)]] != names:
        return None
    ending = Headers(sent[len(names) :]).without(b"content-length").to_bytes()
    return None if SUPPOSED in ending else ending


def _find_host(member: Member) -> bytes:
    return b"" if member.settings.keeps_host else member.pool.settings.authority
