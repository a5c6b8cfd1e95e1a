"""Storability: may a shared cache keep this response?

Owns the conditions of RFC 9111 section 3 and our stricter defaults, each with a word that says
which rule decided. Never looks at sizes or at room in the slab: that is admission.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final, NamedTuple

from neuro.http.caching.cache_control import (
    DEFAULT_TARGETS,
    REMEMBERED_MAX,
    Directives,
    response_directives,
    spoken_fields,
)
from neuro.http.caching.vary import parse_vary
from neuro.http.headers import Headers
from neuro.http.methods_and_statuses import (
    BAD_REQUEST_STATUSES,
    FORBIDDEN_STATUSES,
    HEURISTIC_STATUSES,
    UNDERSTOOD_STATUSES,
)
from neuro.record_decorator import record

# -- A rule that decided something: its word, where it is written, and what it says. It exists so
# that a verdict carries its own reason: whoever explains a decision reads it from the decision, and
# never judges a second time.


class Rule(NamedTuple):
    """`word` is stable and stands in logs; `source` names a section or a decision of ours."""

    word: str
    source: str
    text: str


# Directives that let a shared cache keep a response to a request with Authorization.
_AUTHORIZED: Final = (b"must-revalidate", b"public", b"s-maxage")
# Of these only the presence counts.
_MARKS: Final = frozenset((b"expires", b"set-cookie"))


_DENIALS: Final = (
    Rule("method", "RFC 9111 section 3", "responses to this method are not cacheable"),
    Rule("status-not-final", "RFC 9111 section 3", "an interim (1xx) response is not cacheable"),
    Rule(
        "partial-content", "RFC 9111 section 3.3", "a 206 response is cached only as a byte range"
    ),
    Rule(
        "not-modified",
        "RFC 9111 section 3",
        "a 304 response updates the cached response and is not cached itself",
    ),
    Rule(
        "status-never-stored",
        "RFC 6585; docs/concepts/what-is-cached.md",
        "this status applies to one request or client; caching it would affect all clients",
    ),
    Rule(
        "must-understand",
        "RFC 9111 section 5.2.2.3",
        "the response has `must-understand`, and its status code is unknown",
    ),
    Rule("no-store", "RFC 9111 section 5.2.2.5", "the response has `no-store`"),
    Rule(
        "private",
        "RFC 9111 section 5.2.2.7",
        "the response is `private`: it is intended for one user",
    ),
    Rule("request-no-store", "RFC 9111 section 5.2.1.5", "the request has `no-store`"),
    Rule(
        "authorization",
        "RFC 9111 section 3.5",
        "the request has an Authorization header, and the origin does not allow shared caching "
        "for this TTL",
    ),
    Rule(
        "set-cookie",
        "RFC 9111 section 7.3; docs/guides/caching/cookies.md",
        "the response has Set-Cookie; caching it would give all clients the same cookie",
    ),
    Rule("vary-star", "RFC 9111 section 4.1", "`Vary: *` never matches a later request"),
    Rule(
        "no-explicit-freshness",
        "RFC 9111 section 3",
        "the response has no explicit TTL, is not `public`, and its status is not cacheable by "
        "default",
    ),
)
BY_RULE: Final = Rule("ttl-rule", "site.ttl", "a TTL rule of the site sets the TTL")
_PERMISSIONS: Final = (
    BY_RULE,
    Rule("public", "RFC 9111 section 5.2.2.9", "the response is `public`"),
    Rule(
        "s-maxage",
        "RFC 9111 section 5.2.2.10",
        "the origin sets a TTL for shared caches with `s-maxage`",
    ),
    Rule("max-age", "RFC 9111 section 5.2.2.1", "the origin sets a TTL with `max-age`"),
    Rule("expires", "RFC 9111 section 5.3", "the origin sets an expiration time with Expires"),
    Rule("status", "RFC 9110 section 15.1", "the status is cacheable by default"),
)
RULES: Final = {rule.word: rule for rule in (*_DENIALS, *_PERMISSIONS)}


@record(frozen=True, slots=True)
class Storability:
    """Whether a response may be stored, and the rule that decided."""

    storable: bool
    rule: Rule

    @property
    def reason(self) -> str:
        """The rule's word."""
        return self.rule.word


def allows_authorized(directives: Directives) -> bool:
    """Whether the response may be reused across credentials. Source: RFC 9111 section 3.5."""
    return any(name in directives for name in _AUTHORIZED)


def is_for_authorized(response: Headers, targets: tuple[bytes, ...] = DEFAULT_TARGETS) -> bool:
    """`allows_authorized` for the directives in force."""
    return _is_for_authorized(spoken_fields(response, targets), targets)


@lru_cache(maxsize=REMEMBERED_MAX)
def _is_for_authorized(spoken: Headers, targets: tuple[bytes, ...]) -> bool:
    return allows_authorized(response_directives(spoken, targets))


def listed_names(
    response: Headers, targets: tuple[bytes, ...] = DEFAULT_TARGETS
) -> frozenset[bytes]:
    """The fields that no-cache and private list: they are not stored.

    Source: RFC 9111 sections 5.2.2.4 and 5.2.2.7.
    """
    return _listed_names(spoken_fields(response, targets), targets)


@lru_cache(maxsize=REMEMBERED_MAX)
def _listed_names(spoken: Headers, targets: tuple[bytes, ...]) -> frozenset[bytes]:
    directives = response_directives(spoken, targets)
    return directives.named_fields(b"no-cache") | directives.named_fields(b"private")


def evaluate_storability(
    method: bytes,
    request: Headers,
    status: int,
    response: Headers,
    *,
    targets: tuple[bytes, ...] = DEFAULT_TARGETS,
    allow_set_cookie: bool = False,
    request_no_store: bool = False,
    allow_bad_request: bool = False,
    allow_part: bool = False,
) -> Storability:
    """The verdict of a shared cache on one final response.

    Args:
        allow_set_cookie: stores responses with Set-Cookie; only for an operator who strips it.
        request_no_store: the request said no-store and the policy listens to requests.
        allow_bad_request: stores 400 as well.
        allow_part: the caller stores partial content as such (RFC 9111 section 3.3).
    Source: RFC 9111 section 3; RFC 6585 for statuses that never may; RFC 9213 section 2.2.
    """
    return _evaluate(
        method,
        b"authorization" in request,
        status,
        response.only(_names_read(targets)),
        response.only(_MARKS).names(),
        targets,
        allow_set_cookie,
        request_no_store,
        allow_bad_request,
        allow_part,
    )


@lru_cache(maxsize=64)
def _names_read(targets: tuple[bytes, ...]) -> frozenset[bytes]:
    return frozenset((*targets, b"cache-control", b"vary"))


@lru_cache(maxsize=REMEMBERED_MAX)  # few responses of an origin differ in what counts here
def _evaluate(
    method: bytes,
    is_authorized: bool,
    status: int,
    response: Headers,
    marks: tuple[bytes, ...],
    targets: tuple[bytes, ...],
    allow_set_cookie: bool,
    request_no_store: bool,
    allow_bad_request: bool,
    allow_part: bool,
) -> Storability:
    directives = response_directives(response, targets)
    denial = None
    if not (status == 206 and allow_part) and not (status == 400 and allow_bad_request):
        denial = _status_denial(status)
    if denial is None and b"must-understand" in directives and status not in UNDERSTOOD_STATUSES:
        denial = "must-understand"
    if method != b"GET":
        denial = "method"
    if denial is None:
        denial = _directive_denial(directives, request_no_store)
    if denial is None and is_authorized and not allows_authorized(directives):
        denial = "authorization"
    if denial is None:
        denial = _content_denial(response, marks, directives, allow_set_cookie)
    if denial is not None:
        return Storability(False, RULES[denial])
    return _permission(status, marks, directives)


def _status_denial(status: int) -> str | None:
    if not 200 <= status <= 599:
        return "status-not-final"
    if status == 206:
        return "partial-content"
    if status == 304:
        return "not-modified"
    if status in FORBIDDEN_STATUSES or status in BAD_REQUEST_STATUSES:
        return "status-never-stored"
    return None


def _directive_denial(directives: Directives, request_no_store: bool) -> str | None:
    # must-understand overrides no-store where the status is understood, which was checked before.
    if b"no-store" in directives and b"must-understand" not in directives:
        return "no-store"
    if directives.is_unqualified(b"private"):
        return "private"
    if request_no_store:
        return "request-no-store"
    return None


def _content_denial(
    response: Headers, marks: tuple[bytes, ...], directives: Directives, allow_set_cookie: bool
) -> str | None:
    named = directives.named_fields(b"no-cache") | directives.named_fields(b"private")
    sets_cookie = b"set-cookie" in marks and b"set-cookie" not in named
    if sets_cookie and not allow_set_cookie:
        return "set-cookie"
    if parse_vary(response) is None:
        return "vary-star"
    return None


def _permission(status: int, marks: tuple[bytes, ...], directives: Directives) -> Storability:
    if b"public" in directives:
        return Storability(True, RULES["public"])
    for name in (b"s-maxage", b"max-age"):
        if name in directives:
            return Storability(True, RULES[name.decode("ascii")])
    is_targeted = directives.source not in (b"", b"cache-control")
    if b"expires" in marks and not is_targeted:
        return Storability(True, RULES["expires"])
    if status in HEURISTIC_STATUSES:
        return Storability(True, RULES["status"])
    return Storability(False, RULES["no-explicit-freshness"])
