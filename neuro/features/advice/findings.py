"""Turns the evidence about a site into advice: each cause with its cost, and what to do."""

from __future__ import annotations

from collections import defaultdict
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.features.advice import fixes, wording
from neuro.features.advice.evidence import (
    EQUAL,
    KINDS,
    UNEQUAL,
    count_requests,
    select_compared,
    sum_origin_s,
)
from neuro.util.units import format_count

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.features.advice.evidence import Evidence, Observation
    from neuro.features.advice.status import AdviceFix, AdviceRule, SiteAdvice

REQUESTS_MIN: Final = 20
"""Fewer uncached requests say nothing about a site."""
SHARE_MIN: Final = 0.05
"""A cause that affects a smaller share of the pages or assets is not worth a rule."""
_FINDINGS_MAX: Final = 4
"""Per site and kind. Clients can invent any number of cookies."""

_USE_RECIPE: Final = (
    "Use the recipe `{name}`. In a dry run, it cached all {count} of these sampled responses. "
    f"{wording.TTL_RISK}"
)
_REMOVE_COOKIES: Final = (
    "Remove {names} from GET requests to the origin. Scripts in the browser are not affected. Any "
    "client can invent a cookie, so confirm only if you know these names and the application does "
    "not read them: a login or a preference that does would stop working."
)
_KEEP_COOKIES: Final = (
    "Pages for a session cannot be shared. If a cookie only holds a preference, add it to "
    "`key.cookies` to cache one copy per value."
)
_MIXED_COOKIES: Final = (
    "No set of cookies is common enough for a rule. List those that the application does not read "
    "in `remove_cookies`, which accepts patterns such as `prefix_*`."
)
_VERIFIED_PATHS: Final = (
    "Request these paths from the origin without cookies. The origin marks them `public`, or has "
    "served them without cookies. A file there that needs a login would no longer load."
)
_UNVERIFIED_PATHS: Final = (
    "These paths look like static files, but may need a login. Confirm only if they load in a "
    "private window: the rule requests them without cookies, so protected files would stop loading."
)
_FOREIGN_COOKIES: Final = (
    "That is correct for logged-in users. If you are trying the site on `localhost`, use a private "
    "window, because a browser also sends the cookies of other local programs."
)
_UNKNOWN_PATHS: Final = "They may need a login. If they are public, add them to `public_paths`."


class _Finding(NamedTuple):
    cause: str
    observations: Sequence[Observation]
    action: str
    fix: AdviceFix | None = None


def describe_removed_cookie(site: str, name: str) -> str:
    """Warn that a rule appears to remove a session cookie."""
    return (
        f"logins on site `{site}` may fail: its origin sets the HttpOnly cookie `{name}`, which "
        "`remove_cookies` removes"
    )


def describe_bypasses(evidence: Evidence) -> str:
    """Name the credentials with which pages have bypassed the cache, or return an empty string.

    A person who tries a site opens only a few pages, which are too few for `advise`.
    """
    pages = _select_unresolved("pages", evidence)
    sentences = []
    if group := [seen for seen in pages if seen.cause == "cookie" and seen.cookies]:
        names = wording.format_names(name for seen in group for name in seen.cookies)
        cause = f"cookies that count as a login: {names}"
        sentences += [_describe_bypass(group, cause), _FOREIGN_COOKIES]
    if group := [seen for seen in pages if _has_credentials_header(seen)]:
        sentences.append(_describe_bypass(group, "an `Authorization` or `Signature` header"))
    return " ".join(sentences)


def _has_credentials_header(seen: Observation) -> bool:
    return seen.cause == "other" and seen.details == ("authorization",)


def _describe_bypass(pages: Sequence[Observation], cause: str) -> str:
    requests = format_count(count_requests(pages), "recent page request")
    return f"{requests} bypassed the cache because of {cause}."


def advise(site: str, evidence: Evidence) -> Iterator[SiteAdvice]:
    """Yield the causes for each kind that is mostly uncached, and those that a rule can fix."""
    for kind in KINDS:
        uncached = count_requests(_select_unresolved(kind, evidence))
        if uncached < REQUESTS_MIN:
            continue
        hits = evidence.hits.get(kind, 0)
        found: list[SiteAdvice] = []
        for cause, group, action, fix in _find_causes(kind, evidence):
            requests = count_requests(group)
            if requests < SHARE_MIN * (uncached + hits) or not (fix or uncached > hits):
                continue
            names = (seen.cookies if cause == "cookie" else seen.details for seen in group)
            reason = wording.describe_cause(cause, chain.from_iterable(names))
            advice: SiteAdvice = {
                "site": site,
                "kind": kind,
                "cause": cause,
                "text": f"About {requests:,} requests for {kind} were not cached because {reason}.",
                "evidence": _describe_evidence(cause, group),
                "action": action,
                "requests": requests,
                "origin_s": sum_origin_s(group),
                "period_s": evidence.period_s,
                "fix": fix,
            }
            found.append(advice)
        yield from sorted(found, key=rank_advice)[:_FINDINGS_MAX]


def rank_advice(advice: SiteAdvice) -> tuple[bool, float]:
    """Return a sort key that puts advice with a rule first, and then the costliest."""
    return advice["fix"] is None, -advice["origin_s"]


def _select_unresolved(kind: str, evidence: Evidence) -> list[Observation]:
    return [seen for seen in evidence.observations if seen.kind == kind and not seen.is_resolved]


def _find_causes(kind: str, evidence: Evidence) -> Iterator[_Finding]:
    """Assign each observation of a kind to one finding."""
    groups = defaultdict[str, list["Observation"]](list)
    for seen in _select_unresolved(kind, evidence):
        is_unstable = seen.comparison == "unstable" and seen.cause != "private"
        groups["unstable" if is_unstable else seen.cause].append(seen)
    for cause, group in groups.items():
        if cause == "no-ttl":
            yield from _advise_on_ttl(group, evidence)
        elif cause == "unstable" and any(seen.cause == "set-cookie" for seen in group):
            yield _Finding(cause, group, wording.UNSTABLE_WITH_COOKIE)
        elif cause != "cookie":
            yield _Finding(cause, group, wording.ACTIONS[cause])
        elif kind == "pages":
            yield from _advise_on_pages(group, evidence)
        else:
            yield from _advise_on_assets(group, evidence)


def _advise_on_ttl(group: Sequence[Observation], evidence: Evidence) -> Iterator[_Finding]:
    """Offer a recipe for exactly the responses that it has cached in a dry run."""
    by_recipe = defaultdict[str, list["Observation"]](list)
    for seen in group:
        by_recipe["" if evidence.veto else seen.recipe].append(seen)
    yield _Finding("no-ttl", by_recipe.pop("", []), wording.ACTIONS["no-ttl"])
    unstable = [seen for seen in select_compared(evidence.observations, "unstable") if seen.recipe]
    for name, cached in by_recipe.items():
        action = _USE_RECIPE.format(name=name, count=len(cached))
        if unstable:
            action += (
                f" It would also cache {_format_paths(unstable)}, whose content differed between "
                f"requests. {wording.BYPASS_IF_PERSONAL}"
            )
        yield _Finding("no-ttl", cached, action, fixes.make_fix("recipe", [name]))


def _advise_on_pages(pages: Sequence[Observation], evidence: Evidence) -> Iterator[_Finding]:
    """Evaluate each common set of cookies separately, so that an invented one joins no rule."""
    groups = defaultdict[tuple[str, ...], list["Observation"]](list)
    for page in pages:
        groups[page.cookies].append(page)
    requests_min = SHARE_MIN * count_requests(pages)
    rare: list[Observation] = []
    for names, group in groups.items():
        if not names or count_requests(group) < requests_min:
            rare += group
        elif veto := fixes.find_cookie_veto(names, evidence):
            yield _Finding("cookie", group, f"{wording.describe_veto(veto)} {_KEEP_COOKIES}")
        elif fixes.has_many_mismatches(group):
            mismatches = select_compared(group, "inconclusive")
            action = f"Purge {_format_paths(mismatches)}. {_describe_missing_step(mismatches)}"
            yield _Finding("cookie", group, action)
        elif not fixes.has_enough_pages(group):
            needed = (
                f"A rule needs {fixes.COMPARISONS_MIN} responses on several paths that are equal "
                "with and without the cookie."
            )
            yield _Finding("cookie", group, f"{needed} {_describe_missing_step(group)}")
        else:
            action = _REMOVE_COOKIES.format(names=wording.format_names(names))
            yield _offer("remove_cookies", list(names), group, action, evidence)
    yield _Finding("cookie", rare, _MIXED_COOKIES)


def _advise_on_assets(assets: Sequence[Observation], evidence: Evidence) -> Iterator[_Finding]:
    """Offer separate rules for verified and unverified paths, and explain the remaining assets."""
    verified, unverified = fixes.find_public_paths(evidence.observations)
    covered_paths: set[str] = set()
    for patterns, action in ((verified, _VERIFIED_PATHS), (unverified, _UNVERIFIED_PATHS)):
        if group := list(chain.from_iterable(patterns.values())):
            covered_paths.update(asset.path for asset in group)
            yield _offer("public_paths", list(patterns), group, action, evidence)
    candidates = fixes.find_candidate_assets(evidence.observations)
    remaining = [asset for asset in assets if asset.path not in covered_paths]
    if pending := [asset for asset in remaining if asset.path in candidates]:
        yield _Finding("cookie", pending, _describe_missing_step(pending))
    suspect = [asset for asset in remaining if asset.path not in candidates]
    yield _Finding("cookie", suspect, _UNKNOWN_PATHS)


def _offer(
    rule: AdviceRule,
    values: list[str],
    group: Sequence[Observation],
    action: str,
    evidence: Evidence,
) -> _Finding:
    if evidence.veto:
        return _Finding("cookie", group, wording.describe_veto(evidence.veto))
    if sum(seen.has_ttl for seen in group) < len(group) / 2:
        action += (
            f" This rule alone may save nothing, because a TTL is also needed. {wording.SET_TTL}"
        )
    return _Finding("cookie", group, action, fixes.make_fix(rule, values))


def _describe_missing_step(group: Sequence[Observation]) -> str:
    """Explain how an operator with one browser can supply the missing comparisons."""
    text = (
        f"Open {_format_paths(group)} in a private window, which has no cookies. Then load the "
        "same URLs in your usual window with Shift+Reload."
    )
    if (weight := max(seen.weight for seen in group)) > 1:
        text += f" Repeat the reload if needed: as few as 1 in {weight} requests are sampled."
    return text


def _describe_evidence(cause: str, group: Sequence[Observation]) -> str:
    compared = select_compared(group, *EQUAL, *UNEQUAL)
    if not compared:
        return f"None of the {len(group)} sampled responses could be compared with another."
    result = _describe_cookie_effect(compared) if cause == "cookie" else _describe_equal(compared)
    paths, clients = {seen.path for seen in compared}, {seen.client for seen in compared}
    text = f"{result} (paths: {len(paths)}, client addresses: {len(clients)})."
    if mismatches := select_compared(group, "inconclusive"):
        text += (
            f" The cached copy of {_format_paths(mismatches)} was different, because of either an "
            "edit or the cookies."
        )
    return text


def _describe_cookie_effect(compared: Sequence[Observation]) -> str:
    names = [name for seen in compared for name in seen.cookies]
    noun = "cookies" if len(set(names)) > 1 else "cookie"
    cookies = f"{noun} {wording.format_names(names)}"
    # A repeated request says nothing about the effect of its cookies.
    total = len(compared) - len(select_compared(compared, "repeated"))
    if changed := select_compared(compared, "differs"):
        return f"The {cookies} changed {len(changed)} of {total} compared responses"
    if select_compared(compared, "anonymous"):
        unchanged = select_compared(compared, "anonymous", "same")
        return f"The {cookies} did not change {len(unchanged)} of {total} compared responses"
    return f"{_describe_equal(compared)}, and were never seen without the {cookies}"


def _describe_equal(compared: Sequence[Observation]) -> str:
    equal = select_compared(compared, *EQUAL)
    return f"{len(equal)} of {len(compared)} responses were the same as for another request"


def _format_paths(group: Iterable[Observation]) -> str:
    return wording.format_names(seen.path for seen in group if seen.path) or "some pages"
