"""Lists the site rules that match a request, and what they do to its response."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

from neuro.abi import calls
from neuro.abi.records import PathMode
from neuro.config.option_declaration import HIDDEN, keys_of, subtables_of
from neuro.config.rule_sources import RuleLocator
from neuro.config.sites.conditions import ALL_PATHS, find_geo_conditions
from neuro.config.sites.recipe_merge import is_recipe_rule
from neuro.edge.sites.compiler import Row
from neuro.edge.sites.rule_table import ConditionList
from neuro.engine.cache.image_variant import RESULT_HEADER, parse_variant
from neuro.engine.http.caching import RULE_FIELD
from neuro.engine.internal_request_info import make_anonymous_request

if TYPE_CHECKING:
    from neuro.config.sites.schema import SiteConfig
    from neuro.edge.sites.rule_table import Decision, SyntheticResponse
    from neuro.engine.cache import CacheRequest, StoredResponse
    from neuro.engine.internal_request_info import RequestInfo
    from neuro.features.explain.status import ExplainedRule, RulePosition

_TARGET_KEYS: Final = {"rewrite": "to", "route": "base_path"}
"""The keys whose values become part of the target of an origin request, by table."""


def describe_rules(
    site: SiteConfig,
    info: RequestInfo,
    decision: Decision,
    stored: StoredResponse | None,
    *,
    is_operator: bool,
) -> list[ExplainedRule]:
    """Return an `ExplainedRule` for each matching rule, without its location.

    Only an operator gets the values of settings that are not public.
    """
    rules: dict[tuple[str, int], list[Row]] = {}
    for row in decision.find():
        rules.setdefault((row.table, row.index), []).append(row)
    if site.stale and decision.response is None and not decision.bypasses_cache:
        # Staleness budgets are not in the rule table, and test the URL of the cache key.
        found = ConditionList(site.stale, PathMode.BROAD).find(make_anonymous_request(info.key))
        if found is not None and found[1]:
            rules["stale", found[0]] = [Row("stale", found[0], site.stale[found[0]])]
    responder, locator = decision.find_responder(), RuleLocator()
    return [
        {
            **_locate(locator, site, table, index),
            "summary": _summarize(site, rows[0], is_operator=is_operator),
            "responds": any(row is responder for row in rows),
            "note": _describe_effect(site, info, decision, rows, stored)
            or _describe_location(info, rows[0]),
        }
        for (table, index), rows in rules.items()
    ]


def describe_image_rule(
    site: SiteConfig, request: CacheRequest, stored: StoredResponse | None, *, is_operator: bool
) -> ExplainedRule:
    """Return the `ExplainedRule` of `[site.images]` for an image request, without its location."""
    name, width = parse_variant(request.fields.get(b"accept") or b"")
    size = f"a width of {width} pixels" if width else "the original size"
    note = f"selects {name or 'the original format'} at {size}"
    if stored is not None and (result := stored.fields.get(RESULT_HEADER.lower())):
        note += f"; stored result: {result.decode('latin-1')}"
    rule = _locate(RuleLocator(), site, "images", 0)
    is_shown = is_operator or _is_public(site.images, "path")
    summary = " ".join(site.images.path) if is_shown else HIDDEN
    return {**rule, "summary": summary, "responds": False, "note": note}


def add_locations(rules: list[ExplainedRule], site: SiteConfig, locator: RuleLocator) -> None:
    """Add file and line to the result of `describe_rules`. Not for the event loop."""
    for rule in rules:
        source = locator.locate(site, rule["table"], rule["index"])
        rule["name"], rule["location"] = source.name, source.location


def is_origin_target_public(site: SiteConfig, decision: Decision) -> bool:
    """Whether the rules that change a request's target for the origin add only public values."""
    return all(
        _is_from_recipe(site, row) or _is_public(getattr(site, row.table)[row.index], key)
        for row in decision.find()
        if (key := _TARGET_KEYS.get(row.table))
    )


def _is_public(table: Any, key: str) -> bool:
    option = keys_of(type(table))[key]
    return option.describe(getattr(table, option.attribute)).is_public


def _is_from_recipe(site: SiteConfig, row: Row) -> bool:
    _, is_array = subtables_of(type(site)).get(row.table, (None, False))
    return is_array and is_recipe_rule(site, row.table, row.index)


def _locate(locator: RuleLocator, site: SiteConfig, table: str, index: int) -> RulePosition:
    source = locator.locate(site, table, index)
    return {"table": table, "index": index, "name": source.name, "location": source.location}


def _summarize(site: SiteConfig, row: Row, *, is_operator: bool) -> str:
    rule = row.conditions
    path = cast("str | tuple[str, ...]", rule.path)  # Redirects and rewrites have one pattern.
    paths = (path,) if isinstance(path, str) else path
    if not (is_operator or _is_public(rule, "path") or _is_from_recipe(site, row)):
        paths = (HIDDEN,)
    kind = getattr(rule, "mode", "") or getattr(rule, "action", "")
    return " ".join(filter(None, (kind, *(() if paths == ALL_PATHS else paths))))


def _describe_location(info: RequestInfo, row: Row) -> str | None:
    """Name the client's country and AS if the rule tests them."""
    country, asn = info.location or ("", 0)
    texts = {"countries": f"country {country or 'unknown'}", "asns": f"AS {asn or 'unknown'}"}
    tested = find_geo_conditions(row.conditions)
    return ", ".join(f"client {text}" for key, text in texts.items() if key in tested) or None


def _describe_effect(
    site: SiteConfig,
    info: RequestInfo,
    decision: Decision,
    rows: list[Row],
    stored: StoredResponse | None,
) -> str:
    """Say whether a response rule applies to the response of another rule, or to the stored one."""
    row, own = rows[0], decision.response
    if row.is_for_misses:
        return "applies only to misses"
    if row.table == "forward_auth":
        return f"requires a 2xx response from {site.forward_auth[row.index].url.origin}"
    if row.table not in ("ttl", "response_headers", "error_page"):
        return ""
    if own is not None:
        verb = "applies" if _applies_to_own(decision, row, own) else "does not apply"
        return f"{verb} to the {own.status} response"
    if decision.bypasses_cache:
        return "the request bypasses the cache, so only the request was tested"
    if stored is None:
        return "no response is cached, so only the request was tested"
    if row.table == "ttl":
        return _describe_ttl_rule(decision, info.target.partition(b"?")[0], row.index, stored)
    content_type = stored.fields.get(b"content-type")
    applied = list(decision.find(row.table, stored.status, content_type))
    if not any(each.index == row.index for each in applied):
        return "not applied: the rule does not match this response"
    if row.table == "error_page" and applied[0] is not row:
        return "not applied: an earlier rule matches this response"
    if row.table == "error_page" and not site.error_page[row.index].replaces(stored.status):
        return "not applied: the origin's page is kept"
    if all(each.is_for_delivery for each in rows):
        return "applies to the stored response"
    return "matches the stored response; caching headers change only when it is fetched"


def _describe_ttl_rule(decision: Decision, path: bytes, index: int, stored: StoredResponse) -> str:
    """Say whether the TTL rule at `index`, which matches the request, set the TTL of `stored`."""
    position = calls.find_ttl_row(
        decision.evaluated, path, stored.status, stored.fields, stored.born_s
    )
    applied = None if position is None else decision.table.rows[position]
    if applied is None or applied.index != index:
        if calls.has_csp_nonce(stored.fields):
            return "not applied: the page has a CSP nonce, so only the origin can set its TTL"
        rows = decision.find("ttl", stored.status, stored.fields.get(b"content-type"))
        is_later = applied and applied.index < index and any(row.index == index for row in rows)
        other = "an earlier rule matches" if is_later else "the rule does not match"
        return f"not applied: {other} this response"
    if RULE_FIELD in stored.meta.freshness_source:
        return "applies to the stored response"
    action = applied.action
    if action[0] == "ttl" and action[1].grace and stored.meta.may_serve_stale:
        return "only its stale windows apply"
    return "not applied: the origin's caching headers take precedence"


def _applies_to_own(decision: Decision, row: Row, response: SyntheticResponse) -> bool:
    action = row.action
    if action[0] == "error-page" and response.body != action[1].content.body:
        return False
    applied = decision.find(row.table, response.status, response.headers.get(b"content-type"))
    return row.is_for_delivery and any(each is row for each in applied)
