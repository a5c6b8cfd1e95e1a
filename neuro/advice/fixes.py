"""The rules that the advice can offer, and the evidence that each of them needs.

Two rules remove cookies from the origin request, and the third sets a TTL that applies only to
anonymous requests. Never add one that ignores a cookie, strips `Set-Cookie` or forces a TTL: forged
evidence would then share a user's page.
"""

from __future__ import annotations

import copy
import json
import re
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.config.option_declaration import subtables_of
from neuro.engine.http.proxying.cookie_header_wildcards import NamePatterns
from neuro.native import call_caching_rule

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.advice.samples import Observation
    from neuro.config.sites.schema import SiteConfig
    from neuro.telemetry.schemas.advice import AdviceRule

# Low enough for a site with a few dozen page views.
COMPARISONS_MIN: Final = 10
CLIENTS_MIN: Final = 3
PATHS_MIN: Final = 3
# An operator must be able to review a rule.
COOKIES_MAX: Final = 5
PATHS_MAX: Final = 40
TTL: Final = "1m"
EQUAL: Final = ("anonymous", "same")
UNEQUAL: Final = ("differs", "unstable")
_HASHED_NAME: Final = re.compile(r"[0-9a-f]{16}", re.IGNORECASE)
_STATIC_FILE: Final = re.compile(
    r"(.*/)[^/]+(\.(?:css|m?js|wasm|woff2?|[ot]tf|eot|avif|gif|ico|jpe?g|png|svg|webp))"
)
_BELOW_SCRIPT: Final = re.compile(r"\.(php\d?|cgi|pl|py|aspx?|jsp)/", re.IGNORECASE)


class Evidence(NamedTuple):
    """What one node, or all of them, have observed about a site."""

    observations: Sequence[Observation] = ()
    hits: Sequence[int] = (0, 0)
    """Estimates for pages and for assets."""
    period_s: int = 0
    origin_cookies: Sequence[str] = ()
    has_more_cookies: bool = False
    """Whether `origin_cookies` is incomplete."""
    configured_cookies: Sequence[str] = ()
    removed_cookies: Sequence[str] = ()
    """HttpOnly cookies that the origin sets, but never receives."""
    forbids_fixes: bool = False
    """Whether the site has forward authentication, or stores responses with `Set-Cookie`."""


def find_configured_cookies(site: SiteConfig, names: Iterable[str]) -> list[str]:
    """Return those of `names` that a rule of the site or of its recipe tests."""
    patterns = NamePatterns(filter(str.isascii, _list_cookie_patterns(site)))
    return [name for name in names if name.encode() in patterns]


def _list_cookie_patterns(table: object) -> Iterator[str]:
    for key in ("cookies", "session_cookies"):
        yield from (each.partition("=")[0] for each in getattr(table, key, ()))
    for name, (_, is_array) in subtables_of(type(table)).items():
        for subtable in getattr(table, name) if is_array else (getattr(table, name),):
            yield from _list_cookie_patterns(subtable)


def find_cookie_objection(names: Sequence[str], evidence: Evidence) -> str:
    """Return why the origin may need one of these cookies, or an empty string."""
    long = {name for each in evidence.observations for name in each.long_cookies}
    for name in names:
        if call_caching_rule("may_be_credential", name.encode()) or _HASHED_NAME.search(name):
            return f"the name `{name}` may be that of a session"
        if name in evidence.origin_cookies:
            return f"the origin sets `{name}`"
        if name in evidence.configured_cookies:
            return f"a rule of the site tests `{name}`"
        if name in long:
            return f"`{name}` has values that are long enough for a session ID"
    if len(names) > COOKIES_MAX or evidence.has_more_cookies:
        return "there are too many cookies to rule out a session"
    for each in evidence.observations:
        if each.comparison == "differs" and set(each.cookies).issubset(names):
            return f"`{each.path or 'a page'}` was different with other cookies"
    return ""


def has_enough_pages(observations: Sequence[Observation]) -> bool:
    """Whether enough responses, clients and paths were compared and found equal."""
    equal = [each for each in observations if each.comparison in EQUAL]
    paths_min = min(PATHS_MIN, len({each.path for each in observations}))
    return (
        len(equal) >= COMPARISONS_MIN
        and len({each.client for each in equal}) >= CLIENTS_MIN
        and len({each.path for each in equal}) >= paths_min
    )


def find_public_paths(observations: Sequence[Observation]) -> dict[str, list[Observation]]:
    """Return patterns for the assets that appear to need no cookie, with their observations."""
    by_path = _group_by_path(observations)
    suspect = {path for path, group in by_path.items() if any(map(_may_be_private, group))}
    suspect_parents = {path[: at.end()] for path in suspect for at in re.finditer("/", path)}
    denied_in = {each.path.rpartition("/")[0] for each in observations if each.cause == "denied"}
    found: dict[str, list[Observation]] = {}
    siblings = defaultdict[str, list[str]](list)
    for path, group in by_path.items():
        own = [each for each in group if (each.kind, each.cause) == ("assets", "cookie")]
        if not own or path in suspect or _BELOW_SCRIPT.search(path):
            continue
        file = _STATIC_FILE.fullmatch(path)
        # A script that serves uploads selects the file, and so its permissions, by the query.
        if not (file or any(each.is_code and each.is_public for each in own)):
            continue
        is_file = any(each.is_file for each in own) and path.rpartition("/")[0] not in denied_in
        if is_file or any(each.is_public or each.comparison == "anonymous" for each in own):
            found[path] = own
        if is_file and file and file[1] != "/" and file[1] not in suspect_parents:
            siblings[f"{file[1]}*{file[2]}"].append(path)
    for pattern, paths in siblings.items():
        if len(paths) >= PATHS_MIN:
            found[pattern] = [each for path in paths for each in found.pop(path)]
    return _keep_costliest(
        {path: own for path, own in found.items() if any(o.comparison in EQUAL for o in own)}
    )


def _may_be_private(observation: Observation) -> bool:
    return (
        observation.cause in ("private", "set-cookie", "denied")
        or observation.comparison in UNEQUAL
        or observation.kind == "pages"
    )


def find_ttl_paths(observations: Sequence[Observation]) -> dict[str, list[Observation]]:
    """Return the paths without a TTL on which several anonymous clients got the same response."""
    found = {}
    for path, group in _group_by_path(observations).items():
        own = [each for each in group if not each.cookies]
        if len({each.client for each in own if each.comparison in EQUAL}) >= CLIENTS_MIN and all(
            each.cause == "no-ttl" and not each.details and each.comparison not in UNEQUAL
            for each in own
        ):
            found[path] = own
    return _keep_costliest(found)


def _group_by_path(observations: Iterable[Observation]) -> dict[str, list[Observation]]:
    groups = defaultdict[str, list["Observation"]](list)
    for each in observations:
        if each.path:
            groups[each.path].append(each)
    return groups


def _keep_costliest(groups: dict[str, list[Observation]]) -> dict[str, list[Observation]]:
    paths = sorted(groups, key=lambda path: -sum_origin_s(groups[path]))[:PATHS_MAX]
    return {path: groups[path] for path in sorted(paths)}


def sum_origin_s(observations: Iterable[Observation]) -> float:
    """Estimate the total time to first byte of all the responses that a sample represents."""
    return sum(each.weight * each.origin_us for each in observations) / 1e6


def format_rule(rule: AdviceRule, values: Sequence[str]) -> list[str]:
    """Return the TOML lines that `add_rule` adds to a site."""
    lines = []
    for key, items in add_rule({}, rule, values).items():
        table = items[0] if isinstance(items[0], dict) else {key: items}
        lines += [f"[[site.{key}]]"] * (table is items[0])
        lines += [f"{name} = {json.dumps(value)}" for name, value in table.items()]
    return lines


def add_rule(site: dict[str, Any], rule: AdviceRule, values: Sequence[str]) -> dict[str, Any]:
    """Return a copy of a `[[site]]` table with a rule for these cookie names or paths."""
    site = copy.deepcopy(site)
    if rule == "remove_cookies":
        _extend(site, "request_headers", [{"remove_cookies": list(values)}])
    elif rule == "ttl":
        _extend(site, "ttl", [{"path": list(values), "status": [200], "ttl": TTL}])
    else:
        _extend(site, "public_paths", values)
        # `public_paths` makes an exception only from the bypass rule of a recipe.
        for bypass in _as_list(site.get("bypass", [])):
            if bypass.get("signed_in"):
                _extend(bypass, "unless", [{"path": list(values), "methods": ["GET"]}])
    return site


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _extend(table: dict[str, Any], key: str, items: Iterable[object]) -> None:
    present = _as_list(table.get(key, []))
    table[key] = [*present, *(item for item in items if item not in present)]
