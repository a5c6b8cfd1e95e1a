"""Turns the evidence about a site into advice: each cause with its cost, and what to do."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from neuro.advice import fixes
from neuro.advice.fixes import EQUAL, UNEQUAL, Evidence
from neuro.advice.samples import Observation

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.telemetry.schemas.advice import AdviceFix, AdviceRule, SiteAdvice

KINDS: Final[tuple[Literal["pages", "assets"], ...]] = ("pages", "assets")
REQUESTS_MIN: Final = 20
"""Fewer uncached requests say nothing about a site."""
SHARE_MIN: Final = 0.05
"""A cause that affects a smaller share of the pages or assets is not worth a rule."""
_FINDINGS_MAX: Final = 4
"""Per site and kind. Clients can invent any number of cookies."""
_NAMES_SHOWN: Final = 5

_CAUSES: Final = {
    "private": (
        "The origin marks them `private` or `no-store`",
        "They cannot be shared. Only the application can change that, for anonymous visitors.",
    ),
    "unstable": (
        "Their content changes with every request, as with a CSRF token or a timestamp",
        "They cannot be shared, unless the application loads the changing part separately.",
    ),
    "set-cookie": (
        "The origin sets a cookie on them: {names}",
        "They cannot be shared, unless the application sets cookies only where it needs them.",
    ),
    "cookie": (
        "Their requests have cookies that count as a login: {names}",
        "Nothing shows yet that they are public. If they are, add them to `public_paths`.",
    ),
    "no-ttl": (
        "The origin gives them no TTL",
        "If they may be cached, send `Cache-Control: max-age` with a positive value.",
    ),
    "vary": (
        "The origin's `Vary` header keeps visitors from sharing them: {names}",
        "Make the origin list fewer headers, or use the application's recipe.",
    ),
    "other": ("They are not stored: {names}", "`neurocache ctl explain URL` has the details."),
}
_ACTIONS: Final = {
    "remove_cookies": "Remove {names} from all requests to the origin. Scripts in the browser are "
    "not affected. Any visitor can invent a cookie, so confirm only if you know these names and "
    "the application does not read them: a login or a preference that does would stop working.",
    "public_paths": "Request these paths from the origin without cookies. Check that they are "
    "public: a file there that needs a login would no longer load.",
    "ttl": "Cache these paths for anonymous visitors, who then see changes up to 1 minute late. "
    "Check that the application does not recognize users by their IP address.",
}
_MORE_EVIDENCE: Final = (
    f"A rule needs {fixes.COMPARISONS_MIN} equal responses for {fixes.CLIENTS_MIN} client "
    "addresses and several pages, and a comparison with a visit that has no cookies."
)


class _Finding(NamedTuple):
    cause: str
    observations: Sequence[Observation]
    action: str = ""
    fix: AdviceFix | None = None


def is_mostly_uncached(uncached: int, hits: int) -> bool:
    """Whether these numbers of requests deserve an alert."""
    return uncached >= REQUESTS_MIN and uncached > hits


def describe_removed_cookie(site: str, name: str) -> str:
    """Warn that a rule appears to remove a session cookie."""
    return (
        f"logins on site `{site}` may fail: its origin sets the HttpOnly cookie `{name}`, which "
        "`remove_cookies` removes"
    )


def merge_evidence(rows: Iterable[Sequence[Any]]) -> Evidence:
    """Combine the nodes' evidence in its JSON form. An objection of one node counts for all."""
    parts = [Evidence(*row) for row in rows]
    return Evidence(
        observations=[Observation(*each) for part in parts for each in part.observations],
        hits=[sum(counts) for counts in zip(*(part.hits for part in parts), strict=True)],
        period_s=max(part.period_s for part in parts),
        origin_cookies=[name for part in parts for name in part.origin_cookies],
        has_more_cookies=any(part.has_more_cookies for part in parts),
        configured_cookies=[name for part in parts for name in part.configured_cookies],
        removed_cookies=sorted({name for part in parts for name in part.removed_cookies}),
        forbids_fixes=any(part.forbids_fixes for part in parts),
    )


def advise(site: str, evidence: Evidence) -> Iterator[SiteAdvice]:
    """Yield the causes for each kind that is mostly uncached, and those that a rule can fix."""
    for kind, hits in zip(KINDS, evidence.hits, strict=True):
        uncached = sum(each.weight for each in evidence.observations if each.kind == kind)
        if uncached < REQUESTS_MIN:
            continue
        found: list[SiteAdvice] = []
        for cause, observations, action, fix in _find_causes(kind, evidence):
            requests = sum(each.weight for each in observations)
            share = requests / (uncached + hits)
            if share < SHARE_MIN or not (fix or is_mostly_uncached(uncached, hits)):
                continue
            names = (
                n for o in observations for n in (o.cookies if cause == "cookie" else o.details)
            )
            text, usual_action = _CAUSES[cause]
            advice: SiteAdvice = {
                "site": site,
                "kind": kind,
                "cause": cause,
                "text": f"About {share:.0%} of the {kind} are not cached. "
                f"{text.format(names=_format_names(names))}.",
                "evidence": _describe_comparisons(cause, observations),
                "action": action or usual_action,
                "requests": requests,
                "origin_s": fixes.sum_origin_s(observations),
                "period_s": evidence.period_s,
                "fix": fix,
            }
            found.append(advice)
        yield from sorted(found, key=rank_advice)[:_FINDINGS_MAX]


def rank_advice(advice: SiteAdvice) -> tuple[bool, float]:
    """Return a sort key that puts advice with a rule first, and then the costliest."""
    return advice["fix"] is None, -advice["origin_s"]


def _find_causes(kind: str, evidence: Evidence) -> Iterator[_Finding]:
    """Assign each observation of a kind to one finding."""
    specific = list(_find_specific(kind, evidence))
    yield from specific
    assigned = {id(each) for finding in specific for each in finding.observations}
    groups = defaultdict[str, list[Observation]](list)
    for each in evidence.observations:
        if each.kind == kind and id(each) not in assigned:
            is_unstable = each.comparison == "unstable" and each.cause != "private"
            groups["unstable" if is_unstable else each.cause].append(each)
    for cause, group in groups.items():
        is_mixed = (kind, cause) == ("pages", "cookie")
        yield _Finding(cause, group, "No single set of cookies is common." * is_mixed)


def _find_specific(kind: str, evidence: Evidence) -> Iterator[_Finding]:
    relevant = [each for each in evidence.observations if each.kind in (kind, "")]
    candidates: dict[AdviceRule, dict[str, list[Observation]]] = {
        "ttl": fixes.find_ttl_paths(relevant)
    }
    if kind == "assets":
        candidates["public_paths"] = fixes.find_public_paths(evidence.observations)
    else:
        yield from _find_cookies(evidence)
    for rule, paths in candidates.items():
        group = [each for own in paths.values() for each in own]
        if sum(each.comparison in EQUAL for each in group) >= fixes.COMPARISONS_MIN:
            yield _offer(rule, list(paths), group, evidence)


def _find_cookies(evidence: Evidence) -> Iterator[_Finding]:
    """Judge each common set of cookies on its own, so that an invented one joins no other rule."""
    groups = defaultdict[tuple[str, ...], list[Observation]](list)
    for each in evidence.observations:
        is_stable = each.comparison != "unstable"
        if (each.kind, each.cause) == ("pages", "cookie") and each.cookies and is_stable:
            groups[tuple(each.cookies)].append(each)
    total = sum(each.weight for group in groups.values() for each in group)
    for names, group in groups.items():
        if sum(each.weight for each in group) < SHARE_MIN * total:
            continue
        if objection := fixes.find_cookie_objection(names, evidence):
            yield _Finding("cookie", group, f"They cannot be shared safely: {objection}.")
        elif fixes.has_enough_pages(group) and any(o.comparison == "anonymous" for o in group):
            yield _offer("remove_cookies", list(names), group, evidence)
        else:
            yield _Finding("cookie", group, _MORE_EVIDENCE)


def _offer(
    rule: AdviceRule, values: list[str], group: Sequence[Observation], evidence: Evidence
) -> _Finding:
    if evidence.forbids_fixes:
        text = "No rule is offered for a site that has forward authentication or stores cookies."
        return _Finding(group[0].cause, group, text)
    fix: AdviceFix = {"rule": rule, "values": values, "lines": fixes.format_rule(rule, values)}
    return _Finding(group[0].cause, group, _ACTIONS[rule].format(names=_format_names(values)), fix)


def _format_names(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name, _ in Counter(names).most_common(_NAMES_SHOWN))


def _describe_comparisons(cause: str, observations: Sequence[Observation]) -> str:
    compared = [each for each in observations if each.comparison in (*EQUAL, *UNEQUAL)]
    if not compared:
        return f"None of the {len(observations)} sampled responses could be compared with another."
    counts = f"{sum(each.comparison in EQUAL for each in compared)} of {len(compared)}"
    text = f"{counts} compared responses were the same as for another request"
    if cause == "cookie":
        names = [name for each in compared for name in each.cookies]
        subject = f"The cookie{'s' * (len(set(names)) > 1)} {_format_names(names)}"
        text = f"{subject} did not change {counts} compared responses"
    paths, clients = {each.path for each in compared}, {each.client for each in compared}
    return f"{text} (paths: {len(paths)}, client addresses: {len(clients)})."
