"""The rules that the advice can offer, and the evidence that each of them needs.

Two rules remove cookies from the origin request, and a recipe lets sessions bypass the cache. The
other two need the site test, whose evidence no client can forge: one puts a cookie in the cache
key, and one gives anonymous requests a TTL. Never add a rule that ignores a cookie, strips
`Set-Cookie`, overrides `private` or gives sessions a TTL: incomplete evidence would then share a
user's page. The one exception is MediaWiki's default header, which is known not to mean that an
article is personal.
"""

from __future__ import annotations

import copy
import json
import re
from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

from neuro.abi import calls
from neuro.config.option_declaration import subtables_of
from neuro.edge.sites.condition_encoding import ANY_PATH
from neuro.engine.http.proxying import NamePatterns
from neuro.features.advice.evidence import EQUAL, UNEQUAL, select_compared, sum_origin_s
from neuro.features.advice.samples import VALUE_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.abi.records import CachePolicy
    from neuro.config.sites.schema import SiteConfig
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.http.headers import Headers
    from neuro.features.advice.evidence import Evidence, Observation
    from neuro.features.advice.status import AdviceFix, AdviceRule

    AssetsByPath = dict[str, list[Observation]]

# Low enough for a site with a few dozen page views.
COMPARISONS_MIN: Final = 10
PATHS_MIN: Final = 3
# An operator must be able to review a rule.
COOKIES_MAX: Final = 5
PATHS_MAX: Final = 40
INCONCLUSIVE_SHARE_MAX: Final = 0.1
"""Edits explain a few mismatches with cached pages. More suggest an effect of the cookie."""
_TOO_MANY_COOKIES: Final = "there are too many cookies to rule out a session"
_REVALIDATION_DIRECTIVES: Final = frozenset(
    b"max-age=0 must-revalidate no-cache no-transform proxy-revalidate public s-maxage=0".split()
)
MEDIAWIKI_DIRECTIVES: Final = "private, must-revalidate, max-age=0"
"""What MediaWiki sends with every page unless `$wgUseCdn` is set."""
_MEDIAWIKI_EXCEPTIONS: Final = (
    {"path": ["*:*", "*&*", "*/api.php*", "*/img_auth.php*", "*/rest.php*", "*/thumb*.php*"]},
    {"path": ["*/load.php", "/resources/*", "/skins/*", "/extensions/*", "*/images/*"]},
    {"query": ["title=*:*", "title=*&*"]},
    {"query": ["action", "curid", "diff", "oldid", "search", "veaction"]},
)
"""Actions, special pages and scripts need the reader's address, which a rule that overrides
`private` hides. The namespace of special pages is translated, so this excludes all titles with a
colon or an HTML entity.
"""
_HASHED_NAME: Final = re.compile(r"[0-9a-f]{16}", re.IGNORECASE)
_STATIC_FILE: Final = re.compile(
    r".+\.(?P<extension>css|m?js|wasm|woff2?|[ot]tf|eot|avif|gif|ico|jpe?g|png|svg|webp)"
)
_BELOW_SCRIPT: Final = re.compile(r"\.(php\d?|cgi|pl|py|aspx?|jsp)/", re.IGNORECASE)


def find_configured_cookies(site: SiteRules, names: Iterable[str]) -> list[str]:
    """Return those of `names` that a site or its recipe tests or ignores.

    An ignored cookie is sampled only if a client has sent it with a malformed value.
    """
    ignored = (pattern.decode() for pattern in site.ignored_cookies.patterns)
    patterns = NamePatterns([*ignored, *filter(str.isascii, _list_cookie_patterns(site.config))])
    return [name for name in names if name.encode() in patterns]


def _list_cookie_patterns(table: object) -> Iterator[str]:
    for key in ("cookies", "session_cookies"):
        yield from (condition.partition("=")[0] for condition in getattr(table, key, ()))
    for name, (_, is_array) in subtables_of(type(table)).items():
        for subtable in getattr(table, name) if is_array else (getattr(table, name),):
            yield from _list_cookie_patterns(subtable)


def find_site_veto(config: SiteConfig, policy: CachePolicy) -> str:
    """Return why a site gets no rule at all, or an empty string."""
    if config.forward_auth or policy.stores_set_cookie:
        return "the site has forward authentication or stores `Set-Cookie`"
    return ""


def _find_session_sign(name: str, *, has_long_value: bool) -> str:
    if calls.may_be_credential(name.encode()) or _HASHED_NAME.search(name):
        return f"the name `{name}` may be that of a session"
    if has_long_value:
        return f"`{name}` has values that are long enough for a session ID"
    return ""


def find_key_cookie_veto(names: Sequence[str], set_cookies: Iterable[bytes]) -> str:
    """Return why one of the cookies in these `Set-Cookie` values may identify a visitor."""
    values = defaultdict[bytes, set[bytes]](set)
    for line in set_cookies:
        cookie, _, value = line.partition(b";")[0].partition(b"=")
        values[cookie.strip()].add(value.strip())
    for name in names:
        found = values[name.encode()]
        has_long_value = any(len(value) > VALUE_BYTES_MAX for value in found)
        if sign := _find_session_sign(name, has_long_value=has_long_value):
            return sign
        if len(found) != 1:
            return f"the value of `{name}` differs between responses"
    return _TOO_MANY_COOKIES if len(names) > COOKIES_MAX else ""


def find_revalidation_directives(lines: Headers) -> str:
    """Return a `Cache-Control` that only requires revalidation, or else an empty string.

    `lines` are those of responses without a TTL, so an `Expires` among them is in the past.
    """
    directives = dict.fromkeys(each.lower() for each in lines.list_members(b"cache-control"))
    if not directives and lines.get(b"expires") is not None:
        return "max-age=0"
    if not directives.keys() <= _REVALIDATION_DIRECTIVES:
        return ""
    return b", ".join(directives).decode()


def find_cookie_veto(names: Sequence[str], evidence: Evidence) -> str:
    """Return why the origin may need one of these cookies, or an empty string."""
    long_cookies = {name for seen in evidence.observations for name in seen.long_cookies}
    for name in names:
        if sign := _find_session_sign(name, has_long_value=name in long_cookies):
            return sign
        if name in evidence.configured_cookies:
            return f"a rule of the site tests or ignores `{name}`"
        if name in evidence.origin_cookies:
            return f"the origin sets `{name}`"
    if len(names) > COOKIES_MAX or evidence.has_more_cookies:
        return _TOO_MANY_COOKIES
    for seen in select_compared(evidence.observations, "differs"):
        if set(seen.cookies).issubset(names):
            page = f"`{seen.path}`" if seen.path else "a page"
            return f"{page} was different with other cookies"
    return ""


def has_many_mismatches(pages: Sequence[Observation]) -> bool:
    """Whether more pages differed from their cached copies than edits would explain."""
    compared = select_compared(pages, "anonymous", "inconclusive")
    return len(select_compared(pages, "inconclusive")) > INCONCLUSIVE_SHARE_MAX * len(compared)


def has_enough_pages(pages: Sequence[Observation]) -> bool:
    """Whether enough responses and paths were equal for different cookies, and without them."""
    equal = select_compared(pages, "anonymous", "same")
    paths_min = min(PATHS_MIN, len({page.path for page in pages}))
    return (
        len(equal) >= COMPARISONS_MIN
        and len({page.path for page in equal}) >= paths_min
        and bool(select_compared(pages, "anonymous"))
    )


def find_public_paths(observations: Sequence[Observation]) -> tuple[AssetsByPath, AssetsByPath]:
    """Return patterns for the assets that appear to need no cookie.

    Returns:
        The assets that are marked `public` or were served without cookies, and those that only look
        like static files. A file behind `X-Accel-Redirect` or `auth_request` looks the same.
    """
    candidates = find_candidate_assets(observations)
    verified: AssetsByPath = {}
    unverified: AssetsByPath = {}
    for pattern, paths in _find_wildcards(candidates, observations).items():
        verified[pattern] = [asset for path in paths for asset in candidates.pop(path)]
    denied_directories = {seen.directory for seen in observations if seen.cause == "denied"}
    for path, assets in candidates.items():
        equal = select_compared(assets, *EQUAL)
        if any(asset.is_public or asset.comparison == "anonymous" for asset in equal):
            verified[path] = assets
        elif assets[0].has_file_etag and assets[0].directory not in denied_directories:
            # A browser requests a file only once, and a repetition would prove nothing.
            unverified[path] = assets
    return _keep_costliest(verified), _keep_costliest(unverified)


def find_candidate_assets(observations: Sequence[Observation]) -> AssetsByPath:
    """Return the assets that a cookie keeps from the cache, except those that may be private."""
    suspect_paths = {seen.path for seen in observations if _may_be_private(seen)}
    by_path: AssetsByPath = defaultdict(list)
    for seen in observations:
        if (seen.kind, seen.cause) == ("assets", "cookie") and seen.path:
            by_path[seen.path].append(seen)
    return {
        path: assets
        for path, assets in by_path.items()
        if path not in suspect_paths and not _may_serve_user_files(path, assets)
    }


def _may_be_private(observation: Observation) -> bool:
    return (
        observation.cause in ("private", "set-cookie", "denied")
        or observation.comparison in UNEQUAL
        or observation.kind == "pages"
    )


def _may_serve_user_files(path: str, assets: Sequence[Observation]) -> bool:
    """Whether a script may select the file, and so its permissions, by the query."""
    is_public_code = any(asset.is_code and asset.is_public for asset in assets)
    return bool(_BELOW_SCRIPT.search(path)) or not (_STATIC_FILE.fullmatch(path) or is_public_code)


def _find_wildcards(
    candidates: AssetsByPath, observations: Sequence[Observation]
) -> dict[str, list[str]]:
    """Return patterns such as `/img/*.png`, each with the paths that it replaces."""
    suspect_directories = {seen.directory for seen in observations if _may_be_private(seen)}
    suspect_parents = {
        directory[: slash.end()]
        for directory in suspect_directories
        for slash in re.finditer("/", directory)
    }
    open_directories = {
        assets[0].directory
        for assets in candidates.values()
        if select_compared(assets, "anonymous")
    }
    open_directories -= {"/", *suspect_parents}
    siblings = defaultdict[str, list[str]](list)
    for path, assets in candidates.items():
        file, directory = _STATIC_FILE.fullmatch(path), assets[0].directory
        if file and directory in open_directories and any(asset.has_file_etag for asset in assets):
            siblings[f"{directory}*.{file['extension']}"].append(path)
    return {pattern: paths for pattern, paths in siblings.items() if len(paths) >= PATHS_MIN}


def _keep_costliest(groups: AssetsByPath) -> AssetsByPath:
    paths = sorted(groups, key=lambda path: -sum_origin_s(groups[path]))[:PATHS_MAX]
    return {path: groups[path] for path in sorted(paths)}


def make_fix(rule: AdviceRule, values: list[str]) -> AdviceFix:
    """Return a rule together with its lines of TOML."""
    return {"rule": rule, "values": values, "lines": _format_rule(rule, values)}


def _make_ttl_rule(cache_controls: Sequence[str]) -> dict[str, object]:
    rule: dict[str, object] = {
        "content_types": ["text/html"],
        "cache_control": list(cache_controls),
    }
    if MEDIAWIKI_DIRECTIVES in cache_controls:
        # The node removes the restrictions before it stores a page, and a 304 updates that copy.
        rule["cache_control"] = [*cache_controls, "max-age=0"]
        rule["status"] = [200]
        rule["unless"] = copy.deepcopy(list(_MEDIAWIKI_EXCEPTIONS))
    return rule | {"mode": "override", "ttl": "5m", "published_only": True}


def _format_setting(key: str, value: Any) -> list[str]:
    if key != "unless":
        return [f"{key} = {json.dumps(value)}"]
    conditions = (item for table in value for item in table.items())
    tables = (f"    {{ {name} = {json.dumps(patterns)} }}," for name, patterns in conditions)
    return ["unless = [", *tables, "]"]


def _format_rule(rule: AdviceRule, values: Sequence[str]) -> list[str]:
    if rule == "key_cookies":
        return ["[site.key]", f"cookies = {json.dumps(values)}"]
    if rule == "override_ttl":
        settings = _make_ttl_rule(values).items()
        return ["[[site.ttl]]", *(line for each in settings for line in _format_setting(*each))]
    setting = f"{rule} = {json.dumps(values[0] if rule == 'recipe' else values)}"
    if rule == "remove_cookies":
        return ["[[site.request_headers]]", 'methods = ["GET"]', setting]
    return ["# In the site's own table, above its first [site.*] or [[site.*]] header:", setting]


def add_rule(site: dict[str, Any], rule: AdviceRule, values: Sequence[str]) -> dict[str, Any]:
    """Return a copy of a `[[site]]` table with a rule for these values."""
    site = copy.deepcopy(site)
    if rule == "recipe":
        return site | {"recipe": values[0]}
    if rule == "key_cookies":
        _extend(site.setdefault("key", {}), "cookies", values)
        return site
    if rule == "override_ttl":
        return site | {"ttl": [_make_ttl_rule(values), *_as_list(site.get("ttl", []))]}
    if rule == "remove_cookies":
        _extend(site, "request_headers", [{"methods": ["GET"], "remove_cookies": list(values)}])
        return site
    _extend(site, "public_paths", values)
    # `public_paths` makes an exception only from the bypass rule of a recipe.
    for bypass in filter(_tests_only_login, _as_list(site.get("bypass", []))):
        _extend(bypass, "unless", [{"path": list(values), "methods": ["GET"]}])
    return site


def _tests_only_login(bypass: dict[str, Any]) -> bool:
    """Whether `signed_in` is the only condition. A narrower bypass rule is deliberate."""
    conditions = {key for key, value in bypass.items() if value} - {"unless", "path"}
    has_all_paths = not ANY_PATH.isdisjoint(_as_list(bypass.get("path", "/*")))
    return conditions == {"signed_in"} and has_all_paths


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _extend(table: dict[str, Any], key: str, items: Iterable[object]) -> None:
    present = _as_list(table.get(key, []))
    table[key] = [*present, *(item for item in items if item not in present)]
