"""What the engine is taught about a way to speak: what becomes of a response and of each line.

Owns that answer. Never a rule of its own: it lets the site judge a few responses that speak in this
way, with and without a lifetime, fresh and spent, and reads off what was done. What is left to the
engine is the arithmetic that tells which of them a real one is (`freshness.apply`). Anything else
stays on the slow path. The other half is zig/src/fastpath/response_template.zig.
"""

from __future__ import annotations

from dataclasses import replace
from enum import IntEnum, IntFlag
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cache import (
    Freshen,
    PassThrough,
    Revalidate,
    StoredResponse,
    StorePlan,
    StreamOnly,
    Write,
)
from neuro.cache.cookie_sharing_rules import RULE_FIELD
from neuro.cache.entry_meta import EntryMeta
from neuro.cache.request_outcome_types import Fetch
from neuro.cache.response_cacheability import measure_terms
from neuro.cache.variants import selecting_names
from neuro.engine.abi_constants import PackedReader, pack
from neuro.fastpath.request_templates import PYTHONS, SUPPOSED, RequestKind, read_lines
from neuro.http.caching.conditional_requests import not_modified_fields
from neuro.http.caching.freshness import EXPIRES, HEURISTIC, Terms
from neuro.http.caching.surrogate_headers import TAG_FIELDS
from neuro.http.dates import format_date
from neuro.http.headers import Headers
from neuro.http.methods_and_statuses import is_live_stream
from neuro.http.proxying.cookie_header_wildcards import NamePatterns
from neuro.http.proxying.forwarding_headers import remove_own_hop
from neuro.upstream.response import HeadAlone, ResponseHead

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from neuro.cache import CacheRequest, MarkerPlan, ResponsePlan
    from neuro.http.headers import Header
    from neuro.proxy.site_handler import SiteHandler

_WORD_MAX: Final = 2**32 - 1
_NOW_S: Final = 1_800_000_000
_BY_VALUE: Final = frozenset(
    b"cache-control cdn-cache-control connection content-encoding content-type pragma "
    b"surrogate-control vary via".split()
)
_BY_VALIDITY: Final = frozenset(
    b"access-control-allow-origin age date etag expires last-modified location".split()
)
SET_COOKIE_HEADERS: Final = frozenset((b"set-cookie", b"set-cookie2"))
_READ_NAMES: Final = frozenset(TAG_FIELDS) | frozenset(
    b"cache-group-invalidation cache-groups content-digest content-location content-range refresh "
    b"repr-digest".split()
)
"""Their values count, and are another each time."""
_VALIDATORS: Final = (b"date", b"etag", b"expires", b"last-modified")
_SOURCES: Final = {EXPIRES: 1, HEURISTIC: 2}
_NO_TERMS: Final = Terms("none", 0)

Action = IntFlag("Action", "PASSED SHOWN STORED IN_304 UPDATES")
Does = IntEnum("Does", "PYTHON PASS PASS_UNCACHEABLE PASS_INVALIDATING STORE", start=0)


class _NoTemplate(Exception):
    """The engine could not do what Python does."""


class ResponseSignature(NamedTuple):
    """A head as the question has it."""

    status: int
    minor_version: int
    lines: list[Header]

    def suppose(self, *, has_lifetime: bool, earlier_s: int = 0) -> Headers:
        """The fields of a response that speaks so, `earlier_s` before now."""
        date_s = _NOW_S - earlier_s
        values = {
            b"access-control-allow-origin": (b"https://other.example", b"*"),
            b"age": (b"", b"0"),
            b"date": (b"", format_date(date_s)),
            b"etag": (b"none", b'"tag"'),
            b"expires": (b"0", format_date(date_s + 1_000 * has_lifetime)),
            b"last-modified": (b"", format_date(_NOW_S - 10_000_000 * has_lifetime)),
            b"location": (b"", b"/"),
        }
        return Headers(
            [
                (name, values[name.lower()][value == b"1"] if name.lower() in values else value)
                for name, value in self.lines
            ]
        )


class ResponseUpcall(NamedTuple):
    """How an origin has spoken to which kind of request."""

    kind: RequestKind
    is_stale: bool  # a stale response was there
    told: ResponseSignature
    revalidated: ResponseSignature | None  # that one, where `told` is a 304 for it

    @classmethod
    def from_bytes(cls, upcall: bytes) -> ResponseUpcall:
        """What follows its subject."""
        note = PackedReader(upcall)
        kind, rest = RequestKind.from_bytes(note.read_bytes()), note.remainder()
        heads = []
        for number, text in enumerate(rest[1:-2].split(b"\n\n")):
            first, *texts = text.split(b"\n")
            lines = read_lines(texts, _BY_VALUE | _BY_VALIDITY, 1_000 * number)
            heads.append(ResponseSignature(int(first[:3]), int(first[4:]), lines))
        return cls(kind, rest.startswith(b"1"), heads[-1], heads[0] if len(heads) > 1 else None)


class _Case(NamedTuple):
    """What became of one supposed response."""

    told: Headers
    shown: Headers
    evaluated: Headers
    plan: ResponsePlan


def build_response_template(site: SiteHandler, upcall: ResponseUpcall) -> bytes:
    """The answer for the engine."""
    told = upcall.told
    if told.status < 200:
        fields = told.suppose(has_lifetime=False)
        passed, _ = _match(fields, remove_own_hop(fields))
        return _pack(site, bytes(passed), b"", _NO_TERMS, [], None)
    try:
        _check(site, upcall)
        return _TemplateBuilder(site, upcall).build()
    except _NoTemplate:
        return PYTHONS


def _check(site: SiteHandler, upcall: ResponseUpcall) -> None:
    status, rules = upcall.told.status, site.rules
    fields = upcall.told.suppose(has_lifetime=True)
    for signature in filter(None, (upcall.told, upcall.revalidated)):
        own = Headers(signature.lines)
        is_repeated = any(len(own.get_all(name)) > 1 for name in _BY_VALIDITY)
        _require(not is_repeated and not own.has_any(_READ_NAMES))
        _require((rules.config.purge.tag_header or "").lower().encode("ascii") not in own)
        _require(not rules.x_cache or b"x-cache" not in own)
    _require(status not in (206, 416) and not site.origins.own.settings.is_failure(status))
    _require(upcall.revalidated is None or not fields.has_any(SET_COOKIE_HEADERS))
    _require(not is_live_stream(fields) and (status < 500 or not upcall.is_stale))
    _require(upcall.kind.method == b"GET" or b"location" not in fields)  # it spoils that, too
    if (compression := rules.config.compression).encodings:
        _require(status != 304 or upcall.revalidated is not None)
        media_type = (fields.get(b"content-type") or b"").partition(b";")[0].strip().lower()
        is_plain = status == 200 and b"content-encoding" not in fields
        _require(not is_plain or media_type not in NamePatterns(compression.types))


class _TemplateBuilder:
    def __init__(self, site: SiteHandler, upcall: ResponseUpcall) -> None:
        self._site = site
        self._upcall = upcall
        self._facts = upcall.kind.suppose_facts()
        self._request: CacheRequest = upcall.kind.suppose_request()
        self._policy = replace(site.policy, find_rate=None)

    def build(self) -> bytes:
        upcall = self._upcall
        first = self._evaluate(has_lifetime=True)
        terms = self._find_terms(first)
        # How often a stored response was asked for changes the guess at its successor.
        is_guessed_anew = terms.source == HEURISTIC and upcall.is_stale
        _require(not is_guessed_anew or self._site.policy.find_rate is None)
        stated_s = {EXPIRES: 1_000}.get(terms.source, terms.lifetime_s)
        window_s = max(terms.stale_while_revalidate_s, terms.stale_if_error_s)
        spent_s = min(stated_s + window_s + 1, _NOW_S)
        cases = [
            self._evaluate(has_lifetime=False),
            self._evaluate(has_lifetime=False, age_s=spent_s),
            first,
            self._evaluate(has_lifetime=True, age_s=spent_s),
        ]
        # A template has one action for each header, but stripping a cookie depends on the plan.
        outcomes = [
            self._read_outcome(case.plan)
            if case.shown.only(SET_COOKIE_HEADERS) == first.shown.only(SET_COOKIE_HEADERS)
            else (Does.PYTHON, 0, b"")
            for case in cases
        ]
        if spent_s == _NOW_S:  # none can be that old
            outcomes[1] = outcomes[3] = (Does.PYTHON, 0, b"")
        pairs = zip(cases, outcomes, strict=True)
        kept = next((case for case, outcome in pairs if outcome[0] is Does.STORE), None)
        if upcall.revalidated is None:
            actions, added = _find_actions(first, kept)
        elif kept is not None and isinstance(kept.plan, Freshen):
            has_lifetime = kept in cases[2:]
            actions, added = _find_updates(self._suppose_stale(has_lifetime).fields, kept), b""
            actions = actions[: len(upcall.told.lines)] + actions[len(kept.told) :]
        else:
            raise _NoTemplate
        return _pack(self._site, actions, added, terms, outcomes, kept and kept.plan)

    def _evaluate(self, *, has_lifetime: bool, age_s: int = 0) -> _Case:
        told, request = self._upcall.told, self._request
        fields = told.suppose(has_lifetime=has_lifetime)
        if age_s:
            fields = fields.replace(b"Age", b"%d" % age_s)
        requested: Fetch | Revalidate | PassThrough
        if request.method != b"GET":
            requested = PassThrough(request.method, request.fields, b"method", "method")
        elif self._upcall.revalidated is None:
            requested = Fetch(b"GET", request.fields, b"uri-miss", "", True)
        else:
            stale = self._suppose_stale(has_lifetime)
            requested = Revalidate(stale, b"GET", request.fields, b"stale", "", True)
        head = ResponseHead(told.status, told.minor_version, fields, 1)
        response = HeadAlone(head, self._site.origins.own.url)
        shaped = self._site.fetcher.shape(self._facts, request, response, requested, _NOW_S)
        _require(shaped.response is response and RULE_FIELD not in shaped.evaluated)
        plan, shown = shaped.plan(request, requested, (_NOW_S, _NOW_S), self._policy, nonce=1)
        return _Case(fields, shown, shaped.evaluated, plan)

    def _suppose_stale(self, has_lifetime: bool) -> StoredResponse:
        signature, key = self._upcall.revalidated, self._request.key
        assert signature is not None
        has_expires = b"expires" in Headers(self._upcall.told.lines)
        # An Expires that the 304 leaves as it is counts from the new Date.
        fields = signature.suppose(has_lifetime=has_lifetime, earlier_s=5_000 if has_expires else 0)
        names = selecting_names(key, fields, self._policy)
        meta = EntryMeta(vary_names=names, rules_digest=self._policy.rules_digest)
        return StoredResponse(key, signature.status, fields, 1, 1, 1, 0, 0, 0, meta)

    def _find_terms(self, case: _Case) -> Terms:
        request, plan = self._request, case.plan
        if not isinstance(plan, Freshen):
            status = self._upcall.told.status
            return measure_terms(request, status, case.evaluated, _NOW_S, self._policy)
        stored = plan.stored
        _require(b"date" in case.told and not stored.meta.surrogate_control)
        return measure_terms(
            request, stored.status, stored.fields, _NOW_S, self._policy, is_public=True
        )

    def _read_outcome(self, plan: ResponsePlan) -> tuple[Does, int, bytes]:
        """What the engine does, the flags of the object, and why."""
        does, flags = Does.PYTHON, 0
        if isinstance(plan, StreamOnly) and not self._upcall.is_stale:
            does = Does.PASS_UNCACHEABLE if plan.is_uncacheable else Does.PASS
            does = Does.PASS_INVALIDATING if plan.delete else does
        elif isinstance(plan, StorePlan) and not self._policy.rejects_deceptive_types:
            if plan.marker is None or plan.marker.is_native:
                does, flags = Does.STORE, plan.flags
        elif isinstance(plan, Freshen) and plan.write is not Write.NOTHING and not plan.marker:
            does, flags = Does.STORE, plan.stored.flags
        return does, flags, getattr(plan, "reason", "").encode("ascii")


def _find_actions(case: _Case, kept: _Case | None) -> tuple[bytes, bytes]:
    """Where each line goes, and the lines that this node adds."""
    passed, added = _match(case.told, case.shown.without(b"content-length"))
    # Nothing that was only supposed may become a constant, and no moment be taken away.
    now = (b"Date", format_date(_NOW_S))
    own = added.without(b"date") if b"date" not in case.told and now in list(added) else added
    _require(SUPPOSED not in own.to_bytes() and not own.has_any(_BY_VALIDITY))
    _require(all(name in case.shown for name in _BY_VALIDITY if name in case.told))
    actions = [Action.PASSED * is_so for is_so in passed]
    if kept is not None and isinstance(kept.plan, StorePlan):
        shown = kept.shown.without(b"content-length", b"age")
        _require(all(name in kept.plan.fields for name in _VALIDATORS if name in kept.told))
        for action, fields in (
            (Action.SHOWN, shown),
            (Action.STORED, kept.plan.fields),
            (Action.IN_304, not_modified_fields(shown)),
        ):
            chosen, rest = _match(kept.told, fields)
            _require(rest == added)
            pairs = zip(actions, chosen, strict=False)  # an Age may have been added
            actions = [known | action * is_so for known, is_so in pairs]
    return bytes(actions), added.to_bytes()


def _find_updates(known: Headers, case: _Case) -> bytes:
    """For each line of a 304 whether it replaces a stored one; then which of those a 304 has."""
    assert isinstance(case.plan, Freshen)
    merged = case.plan.stored.fields
    updates = {
        line[0].lower(): line
        for line in case.told
        if line in list(merged) and line[0].lower() != b"etag"
    }
    _require(all(len(known.get_all(name)) == 1 for name in updates))
    _require(all(len(case.told.get_all(name)) == 1 for name in updates))
    _require([updates.get(line[0].lower(), line) for line in known] == list(merged))
    in_304, _ = _match(merged, not_modified_fields(merged))
    told = (Action.UPDATES * (name in updates) for name in case.told.names())
    return bytes((*told, *(Action.IN_304 * is_so for is_so in in_304)))


def _match(lines: Iterable[Header], result: Headers) -> tuple[list[bool], Headers]:
    """Which of the lines the result begins with, in their order; and the rest of it."""
    rest = list(result)
    return [bool(rest) and line == rest[0] and bool(rest.pop(0)) for line in lines], Headers(rest)


def _pack(
    site: SiteHandler,
    actions: bytes,
    added: bytes,
    terms: Terms,
    outcomes: Sequence[tuple[Does, int, bytes]],
    kept: ResponsePlan | None,
) -> bytes:
    meta, fields = EntryMeta(), Headers()
    marker: MarkerPlan | None = None
    if isinstance(kept, StorePlan):
        meta, fields, marker = kept.meta, kept.fields, kept.marker
    elif isinstance(kept, Freshen):
        meta = kept.stored.meta
    date_at = (b"\n" + added).find(b"\nDate: ")
    return pack(
        actions,
        added,
        0 if date_at < 0 else date_at + len(b"Date: "),
        _SOURCES.get(terms.source, 0),
        terms.lifetime_s,
        terms.percent,
        terms.stale_while_revalidate_s,
        terms.stale_if_error_s,
        *(part for outcome in outcomes or [(Does.PYTHON, 0, b"")] * 4 for part in outcome),
        min(_WORD_MAX, site.policy.object_bytes_max),
        *meta.to_template(),
        *(EntryMeta() if marker is None else marker.meta).to_template(),
        b",".join(meta.vary_names),
        (fields.combined(b"content-encoding") or b"gzip").lower(),
    )


def _require(is_so: object) -> None:
    if not is_so:
        raise _NoTemplate
