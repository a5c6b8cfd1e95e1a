"""Dry run of a request: the cache state of a URL and how the node would serve it now.

The engine makes the decision (`neuro.engine.dry_run`), and this module describes it.
`reason_codes` has the rule texts and `freshness_breakdown` the age calculation. A dry run fetches
nothing and does not count against any limit.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, Protocol

from neuro.abi import calls
from neuro.abi.records import ExpiryAction, Handler, Plan, PlanAction, Reason
from neuro.config.option_declaration import HIDDEN
from neuro.edge.sites.compiler import Tag
from neuro.engine.cache import CacheRequest
from neuro.engine.cache.http_messages import AUTHORIZED_OK, SOFT_PURGED
from neuro.engine.cache.key import (
    OBJECT_PREFIX,
    SITE_PREFIXES,
    has_implicit_vary,
    url_of,
)
from neuro.engine.cache.reply import build_reply
from neuro.engine.cache_locks import CacheLocks
from neuro.engine.dry_run import SERVING_ACTIONS, DryRun, Lookup, dry_run
from neuro.engine.http.caching import selecting_values
from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import parse_cookies
from neuro.engine.internal_request_info import RequestInfo
from neuro.features.explain.cache_inspector import SLICES_MAX, CacheInspector, LookupResult
from neuro.features.explain.config_suggestions import (
    suggest_for_stored,
    suggest_for_uncacheable,
)
from neuro.features.explain.freshness_breakdown import explain_age, explain_lifetime
from neuro.features.explain.matched_rules import (
    add_locations,
    describe_image_rule,
    describe_rules,
    is_origin_target_public,
)
from neuro.features.explain.reason_codes import get_rule
from neuro.telemetry.miss_causes import list_causes, suggest_for_causes
from neuro.telemetry.schemas import SCHEMA_VERSION

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from neuro.config import LoadedConfig
    from neuro.config.sites.bucket import BucketConfig
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.cache_decision_log import Decision
    from neuro.edge.sites.rule_table import Decision as RuleDecision
    from neuro.edge.sites.site import Site
    from neuro.engine.cache import StoredResponse
    from neuro.engine.cache.purge_rule import Purge
    from neuro.engine.explain_query import ExplainQuery
    from neuro.features.explain.status import (
        Advice,
        CacheEvent,
        ExplainedKey,
        ExplainedSite,
        Explanation,
        Freshness,
        KeyState,
        StoredObject,
        StoredVariant,
    )
    from neuro.features.explain.status import Decision as DecisionDocument
    from neuro.telemetry.schemas.page_checks import PageCheck


_STORABILITY_STATUSES: Final = ("STORED", "NOT-STORED", "FRESHENED", "FROM-PEER")
_PUBLIC_HEADERS: Final = frozenset(
    (b"accept", b"accept-encoding", b"accept-language", b"origin", b"user-agent")
)
"""Headers whose values are shown for stored variants. Others could hold a client's credentials."""
_FLAGS: Final = ((AUTHORIZED_OK, "can be served to requests with an Authorization header"),)

_STALE_REASONS: Final = {
    ExpiryAction.CHECKED: Reason.STALE_CHECKED,
    ExpiryAction.STALE: Reason.STALE_BY_BUDGET,
}


class Purges(Protocol):
    """The contribution of purging to a report."""

    @property
    def recent(self) -> Iterable[Purge]: ...


class Staleness(Protocol):
    """What the comparisons and the background checks of a page know about it."""

    def list_ignored_regions(self, key: bytes) -> list[str]: ...

    async def describe_check(self, key: bytes) -> PageCheck | None: ...


class Explainer:
    """Builder of `ctl explain` reports, which show how this node would handle a request."""

    def __init__(self, edge: EdgeService, *, purges: Purges, staleness: Staleness) -> None:
        self._edge = edge
        self._engine, self._decisions, self._clock = edge.engine, edge.decisions, edge.clock
        self._purges, self._staleness = purges, staleness
        self._cache = CacheInspector(edge.store.slab, edge.engine)
        self._collapser = CacheLocks(edge.engine)
        self._find_peers = edge.peers.find_holders if edge.peers else None
        self._find_owner = edge.peers.find_site_owner if edge.peers else lambda _: None

    @property
    def _knows_schemes(self) -> bool:
        """Whether a request can be HTTPS, which needs TLS or a trusted proxy."""
        return self._edge.settings.is_tls_enabled or bool(self._edge.settings.trusted_proxies)

    async def explain_with_locations(
        self, query: ExplainQuery, loaded: LoadedConfig, *, is_operator: bool
    ) -> Explanation:
        """Like `explain`, and add the page's checks and each matching rule's line in `loaded`.

        Only an operator gets the values of settings that are not public.
        """
        result, site = self._run(query)
        document = self._describe(query, result, site, is_operator=is_operator)
        if site is not None and document["site"] and (rules := document["site"]["rules"]):
            locator = loaded.make_rule_locator()
            await asyncio.to_thread(add_locations, rules, site.rules.config, locator)
        if "key" in document:
            key = document["key"]["primary"].encode("latin-1")
            document["check"] = await self._staleness.describe_check(key)
        return document

    def explain(self, query: ExplainQuery) -> Explanation:
        """Simulate a request and return a JSON report of its key, cached object and decision.

        Bytes from the wire are decoded as Latin-1. The report includes values that are not public.
        """
        return self._describe(query, *self._run(query), is_operator=True)

    def _run(self, query: ExplainQuery) -> tuple[DryRun, Site | None]:
        info = RequestInfo(
            method=query.method,
            target=query.target,
            authority=query.authority,
            key=b"",
            client_address=query.client_address,
            scheme=query.scheme if self._knows_schemes else b"http",
        )
        result = dry_run(self._engine, info, query.headers)
        site = self._edge.sites.find(result.request.authority)
        if site is not None and result.lookup is None:  # `find` may just have opened the site.
            result = dry_run(self._engine, info, query.headers)
        return result, site

    def _describe(
        self, query: ExplainQuery, result: DryRun, site: Site | None, *, is_operator: bool
    ) -> Explanation:
        info, lookup, now_s = result.request, result.lookup, self._clock.wall_s()
        if info.is_object_api:
            return self._explain_object(info, now_s)
        if site is None or lookup is None:
            return {
                "schema_version": SCHEMA_VERSION,
                "now": now_s,
                "site": None,
                "decision": self._describe_handler(result),
            }
        request, found = lookup.request, self._cache.read_lookup(lookup)
        if result.handler is Handler.CACHE:
            decision = self._describe_plan(lookup, found, now_s)
        else:
            decision = self._describe_handler(result)
        # The engine's table lacks the rules that only Python reads, so the list needs this one.
        table = site.rules.table
        access = table.evaluate(
            info,
            query.headers,
            now_s=now_s,
            is_miss=result.is_miss,
            has_pass=result.reason != "challenge",
        )
        if access.needs_authorization and result.handler is Handler.CACHE:
            steps = ("the authentication server must allow the request first", decision.get("then"))
            decision["then"] = "; ".join(filter(None, steps))
        # The origin is reported even if a rule responds.
        info.decision = table.evaluate(info, query.headers, skip=Tag.ACCESS)
        reason, causes = self._find_causes(access, request, decision)
        return {
            "schema_version": SCHEMA_VERSION,
            "now": now_s,
            "site": _describe_site(site, info, request, access, found, is_operator=is_operator),
            "key": _describe_key(site, info, query.headers, request, found),
            "stored": _describe_stored(found, now_s),
            "variants": self._list_variants(request, found, now_s),
            "freshness": _describe_freshness(site, found, now_s),
            "decision": decision,
            "request_headers": [(_text(name), _text(value)) for name, value in query.headers],
            "causes": list(causes),
            "advice": self._suggest(site, info, request, found, reason, causes),
            **self._describe_state(request, found),
        }

    def _describe_handler(self, result: DryRun) -> DecisionDocument:
        """Describe a response that comes from neither the cache nor an origin."""
        if result.handler in (Handler.REJECTION, Handler.RULE):
            return _describe_response(result.status, result.reason)
        endpoint = self._edge.router.find_endpoint(result.request)
        is_error = endpoint == "failure"
        decision = _describe_decision("ERROR" if is_error else "BYPASS", endpoint)
        return decision if is_error else decision | {"then": "the node responds itself"}

    def _describe_plan(
        self, lookup: Lookup, found: LookupResult | None, now_s: int
    ) -> DecisionDocument:
        request, plan, validators = lookup.request, lookup.plan, lookup.validators
        if lookup.bypasses_cache:
            return _describe_decision("BYPASS", plan.reason)
        if plan.action is PlanAction.REJECT:
            return _describe_response(lookup.status, plan.reason)
        if lookup.expired is not None and (reason := _STALE_REASONS.get(lookup.expired.action)):
            plan = plan._replace(action=PlanAction.SERVE_AND_REVALIDATE, reason=reason)
        if found is not None and plan.action in SERVING_ACTIONS:
            return self._describe_hit(request, found.stored, plan, now_s)
        is_joined = plan.may_collapse and self._collapser.waiting(request.collapse_key) is not None
        cache_status = "COLLAPSED" if is_joined else "REVALIDATE" if validators else "MISS"
        owner = self._find_owner(request.key)
        return _describe_decision(cache_status, plan.reason) | {
            "forward": plan.forward,
            "then": _describe_fetch(plan, validators, owner if plan.may_collapse else None),
        }

    def _describe_hit(
        self, request: CacheRequest, stored: StoredResponse, plan: Plan, now_s: int
    ) -> DecisionDocument:
        is_fresh, reply = plan.action is PlanAction.SERVE_FRESH, build_reply(request, stored, now_s)
        decision = _describe_decision("HIT" if is_fresh else "STALE", plan.reason)
        decision["status"] = reply.status
        steps = []
        if plan.action is PlanAction.SERVE_AND_REVALIDATE:
            steps.append("a request triggers a background revalidation")
        if stored.meta.slice_bytes and request.method == b"GET" and reply.status in (200, 206):
            cached = self._cache.check_slices(stored, reply)
            if missing := cached.count(False):
                steps.append(f"slices are fetched from the origin: {missing} of {len(cached)}")
            if len(cached) == SLICES_MAX:
                steps.append(f"only the first {SLICES_MAX} slices were checked")
            # The first slice determines the cache status (zig/src/fetch/client_response.zig).
            if is_fresh and missing and not cached[0]:
                decision = _describe_decision("MISS", "partial") | {"forward": "partial"}
        return decision | {"then": "; ".join(steps) or None}

    def _list_variants(
        self, request: CacheRequest, found: LookupResult | None, now_s: int
    ) -> list[StoredVariant]:
        if found is None or found.marker is None:
            return []
        variants = self._cache.sample_variants(found.marker)
        return [_describe_variant(request, variant, now_s) for variant in variants]

    def _find_last_fetch(self, key: bytes) -> Decision | None:
        events = reversed(self._decisions.get(key))
        return next((each for each in events if each.cache_status in _STORABILITY_STATUSES), None)

    def _find_causes(
        self, rules: RuleDecision, request: CacheRequest, decision: DecisionDocument
    ) -> tuple[str, tuple[str, ...]]:
        """Return a reason and its causes: those of this request, or else of the last fetch."""
        reason, last = decision["reason"], self._find_last_fetch(request.key)
        if causes := list_causes(
            reason, calls.miss_causes(rules.evaluated, request.fields, reason.encode())
        ):
            return reason, causes
        if last is not None:
            return last.reason, last.causes if last.cache_status == "NOT-STORED" else ()
        return reason, ()

    def _suggest(
        self,
        site: Site,
        info: RequestInfo,
        request: CacheRequest,
        found: LookupResult | None,
        reason: str,
        causes: Sequence[str],
    ) -> Advice | None:
        path, last = _text(info.target.partition(b"?")[0]), self._find_last_fetch(request.key)
        key = site.rules.config.key
        suggestion = suggest_for_causes(path, reason, causes, key) if causes else None
        if found is not None and not found.stored.meta.is_marker:
            suggestion = suggestion or suggest_for_stored(path, found.stored)
        elif last is not None and not causes:
            suggestion = suggest_for_uncacheable(path, last.reason, last.status)
        if suggestion is None and found is not None:
            varying = [f"vary:{_text(name)}" for name in found.stored.meta.vary_names]
            suggestion = suggest_for_causes(path, "vary-miss", varying, key)
        return None if suggestion is None else {"text": suggestion.text, "lines": suggestion.lines}

    def _describe_state(self, request: CacheRequest, found: LookupResult | None) -> KeyState:
        key, collapse_key = request.key, request.collapse_key
        events = self._decisions.get(key)
        last = self._find_last_fetch(key)
        filled = [event for event in events if event.cache_status == "STORED"]
        stored = None if found is None or found.stored.meta.is_marker else found.stored
        tags = () if stored is None else stored.meta.tags
        peers = None
        if self._find_peers is not None:
            peers = [str(node) for node in self._find_peers(key)]
        return {
            "filled_from": filled[-1].origin if filled and stored is not None else None,
            "storability": _describe_event(last) if last else None,
            "purge": {
                "is_soft_purged": stored is not None and bool(stored.flags & SOFT_PURGED),
                "recent": [
                    {"at": purge.at_s, "soft": purge.is_soft, "by": purge.actor}
                    for purge in self._purges.recent
                    if purge.matches(key, tags)
                ],
            },
            "ignored_regions": self._staleness.list_ignored_regions(key) if stored else [],
            "uncacheable_for_s": self._collapser.uncacheable_for_ms(collapse_key) / 1_000,
            "fetch": {
                "is_fetching": self._collapser.waiting(collapse_key) is not None,
                "waiting": self._collapser.waiting(collapse_key) or 0,
                "filling": self._cache.count_fills(key),
            },
            "holders": {
                "this_node": stored is not None,
                "peers": peers,
                "owner": None if (owner := self._find_owner(key)) is None else str(owner),
            },
            "eviction": None if stored is None else self._cache.describe_eviction(stored.key),
            "events": [_describe_event(event) for event in events],
        }

    def _explain_object(self, info: RequestInfo, now_s: int) -> Explanation:
        request = CacheRequest(info.method, info.key, Headers())
        found = self._cache.read_key(info.key)
        is_there = found is not None and found.stored.is_fresh(now_s)
        report: Explanation = {
            "schema_version": SCHEMA_VERSION,
            "now": now_s,
            "site": None,
            "key": {"primary": _text(request.key), "made_of": "the path after /cache/"},
            "stored": _describe_stored(found, now_s),
            "decision": _describe_decision("OBJECT", "object-api")
            | {"status": 200 if is_there else 404},
        }
        return {**report, **self._describe_state(request, found)}


def _text(data: bytes) -> str:
    return data.decode("latin-1")


def _describe_response(status: int, reason: str) -> DecisionDocument:
    return _describe_decision("ERROR" if status >= 400 else "BYPASS", reason) | {"status": status}


def _describe_decision(cache_status: str, reason: str) -> DecisionDocument:
    rule = get_rule(reason)
    return {
        "cache_status": cache_status,
        "reason": rule.word,
        "source": rule.source,
        "explanation": rule.text,
    }


def _describe_event(event: Decision) -> CacheEvent:
    rule = get_rule(event.reason)
    return {
        "at_ms": event.at_ms,
        "cache_status": event.cache_status,
        "reason": event.reason,
        "source": rule.source,
        "explanation": rule.text,
        "status": event.status or None,
        "origin": event.origin or None,
        "causes": list(event.causes),
    }


def _describe_fetch(plan: Plan, validators: Headers, owner: int | None) -> str:
    sent = [_text(name) for name in validators.names()]
    conditions = f" with {', '.join(sent)}" if sent else ""
    others = "are collapsed" if plan.may_collapse else "are not collapsed"
    target = "the origin" if owner is None else "a peer or the origin"
    return f"the request is sent to {target}{conditions}; concurrent requests {others}"


def _describe_site(
    site: Site,
    info: RequestInfo,
    request: CacheRequest,
    decision: RuleDecision,
    found: LookupResult | None,
    *,
    is_operator: bool,
) -> ExplainedSite:
    rules = site.rules
    stored = None if found is None or found.stored.meta.is_marker else found.stored
    matched = describe_rules(rules.config, info, decision, stored, is_operator=is_operator)
    if request.is_image and decision.response is None:
        matched.append(describe_image_rule(rules.config, request, stored, is_operator=is_operator))
    target = rules.origin_target(info, is_cached=True)
    bucket = _describe_bucket(rules.config.origin_sets[rules.find_route(info)].bucket, target)
    is_shown = is_operator or is_origin_target_public(rules.config, rules.decide(info))
    return {
        "title": rules.title,
        "hosts": list(rules.hosts),
        "origins": sorted(site.origins.choose(info).urls),
        "origin_target": _text(target) if is_shown else HIDDEN,
        "bucket": bucket if is_shown or bucket is None else HIDDEN,
        "rules": matched,
    }


def _describe_bucket(bucket: BucketConfig, target: bytes) -> str | None:
    if not bucket.is_enabled:
        return None
    key = calls.find_s3_key(bucket.prefix.encode(), bucket.index.encode(), target)
    if key is None:
        return "no request, because the path is not a valid object key"
    return f"signed request for the object {key.decode()}" + (bucket.name and f" in {bucket.name}")


def _describe_key(
    site: Site, info: RequestInfo, sent: Headers, request: CacheRequest, found: LookupResult | None
) -> ExplainedKey:
    forwarded = dict(parse_cookies(request.fields))
    kept = url_of(request.key).partition(b"?")[2].split(b"&")
    parameters = [(p, p in kept) for p in info.target.partition(b"?")[2].split(b"&") if p]
    marker = None if found is None else found.marker
    stored = None if found is None else found.stored
    names = marker.meta.vary_names if marker is not None else ()
    if stored is not None and not stored.meta.is_marker:
        names = stored.meta.vary_names
    ours = dict.fromkeys(site.policy.selecting_names, "site.key")
    if has_implicit_vary(request.key):
        ours |= dict.fromkeys(site.policy.implicit_vary_names, "implicit Vary")
    if request.is_image:
        ours[b"accept"] = "site.images"
    values = selecting_values(names, request.fields)
    return {
        "primary": _text(request.key),
        "has_implicit_vary": has_implicit_vary(request.key),
        "parameters_kept": [_text(part) for part, is_kept in parameters if is_kept],
        "parameters_dropped": [_text(part) for part, is_kept in parameters if not is_kept],
        "cookies_removed": [
            _text(name) for name, _ in parse_cookies(sent) if name not in forwarded
        ],
        "selected_by": [
            {
                "name": _text(name),
                "value": None if value is None else _text(value),
                "because": ours.get(name, "Vary"),
            }
            for name, value in zip(names, values, strict=True)
        ],
        "variants_known": len(marker.meta.variants) if marker is not None else 0,
        "unkeyed": [_text(name) for name in sorted(request.unknown_headers.difference(names))],
    }


def _describe_variant(request: CacheRequest, variant: StoredResponse, now_s: int) -> StoredVariant:
    names, values = variant.meta.vary_names, variant.meta.vary_values
    headers = []
    for name, value, own in zip(
        names, values, selecting_values(names, request.fields), strict=True
    ):
        shown = value if name in _PUBLIC_HEADERS or value in (None, own) else HIDDEN.encode()
        headers.append((_text(name), "(absent)" if shown is None else _text(shown)))
    return {
        "headers": headers,
        "status": variant.status,
        "bytes": variant.whole_length,
        "ttl_s": variant.ttl_s(now_s),
    }


def _describe_stored(found: LookupResult | None, now_s: int) -> StoredObject | None:
    if found is None or found.stored.meta.is_marker:
        return None
    stored: StoredResponse = found.stored
    meta = stored.meta
    return {
        "key": _text(stored.key),
        "is_variant": not stored.key.startswith((*SITE_PREFIXES, OBJECT_PREFIX)),
        "is_filling": found.is_filling,
        "status": stored.status,
        "bytes": stored.whole_length,
        "slice_bytes": meta.slice_bytes or None,
        "age_s": stored.age_s(now_s),
        "filled_at": meta.response_time_s,
        "content_hash": meta.content_hash.hex() or None,
        "validators": {
            name: _text(stored.fields.get(name.encode("ascii")) or b"") or None
            for name in ("etag", "last-modified")
        },
        "tags": [_text(tag) for tag in meta.tags],
        "groups": [_text(group) for group in meta.groups],
        "flags": [text for bit, text in _FLAGS if stored.flags & bit],
        "headers": [(_text(name), _text(value)) for name, value in stored.fields],
        "cache_control": {
            name: _text(value)
            for name in ("cache-control", "cdn-cache-control", "expires", "vary")
            if (value := stored.fields.combined(name.encode("ascii"))) is not None
        },
    }


def _describe_freshness(site: Site, found: LookupResult | None, now_s: int) -> Freshness | None:
    if found is None or found.stored.meta.is_marker:
        return None
    stored = found.stored
    lines = explain_age(stored, now_s) + explain_lifetime(stored, now_s, site.policy)
    return {
        "is_fresh": stored.is_fresh(now_s) and not stored.meta.must_validate,
        "lines": [{"name": line.name, "value_s": line.value_s, "how": line.how} for line in lines],
    }
