"""The site test: which recipe suits a site, which of its pages will be cached, and why not others.

It needs no node. The dashboard, `ctl site add`, `config init`, `serve --origin` and `doctor` all
call `run_site_test`.

A recipe is selected only on positive evidence: the front page is public, a page is the same for
both visitors and lacks at most a TTL, and the recipe would share no tested page that differs. A
comparison that fails is an objection too. If a page depends on a request header that the recipe
would remove, the recipe comes with the setting that keeps the versions apart, or is not selected.

A site without a host name of its own adopts the public URL that its sitemap or a redirect names.

The test sees only a few pages, so an offer must also be safe for all others. A token of a session
comes with a session cookie, and no offer lets a response with such a cookie be stored. A token
without a cookie shows only in the content. If a tested page has one, no offer may cache that page.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
from collections import defaultdict
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.config.sites.recipe_detection import GENERAL_RECIPE, MEDIAWIKI_SETTING
from neuro.config.sites.recipe_merge import PLACEHOLDER_KEYS
from neuro.config.sites.recipes import RECIPES
from neuro.config.sites.schema import DEFAULT_HOST
from neuro.config.sites.site_loader import read_sites
from neuro.config.sites.site_value_types import LOCAL_HOSTS
from neuro.edge.parsing.sitemap_listing import SHOWN_LENGTH_MAX
from neuro.edge.sites.host_routing import host_of
from neuro.edge.sites.site_policy_builder import make_policy, make_rules
from neuro.engine.http.headers import Headers
from neuro.errors import ConfigError
from neuro.features.advice import fixes, wording
from neuro.features.advice.header_dependencies import Remedy, format_settings, make_settings
from neuro.features.advice.page_fetcher import (
    ComparedPage,
    Difference,
    FetchedPage,
    FetchFailed,
    Listing,
    ListingProblem,
    NoResponse,
    PageFetcher,
    Visits,
    find_survey_s_max,
)
from neuro.features.advice.recipe_trial import Trial, list_candidates, may_add_recipe
from neuro.features.advice.samples import is_private
from neuro.telemetry.miss_causes import list_causes
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from neuro.config.sites.schema import SiteConfig
    from neuro.edge.parsing.parser import Parser
    from neuro.edge.parsing.sitemap_listing import Url
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.settings import SiteSettings
    from neuro.features.advice.status import AdviceRule, SiteRequirement, SiteTest, SiteTestFinding
    from neuro.util.served_directory import ServedDirectory

_CACHEABLE: Final = Headers([(b"Content-Type", b"text/html"), (b"Cache-Control", b"max-age=60")])
_KEY_COOKIES: Final = (
    "Add {names} to the cache key: both visitors got the same value. Cached pages then no longer "
    "set it, so a script or a form that needs it may fail. Confirm only if it holds a preference, "
    "such as a language, and never a login."
)
_OVERRIDE_TTL: Final = (
    "To cache them, {remedy}. If you cannot change the origin, this rule caches pages with "
    "`Cache-Control: {value}` for 5 minutes, although the origin forbids that. A changed or "
    "withdrawn page is then served until the node notices the change, which can take longer. "
    f"{wording.TTL_RISK}"
)
_SEND_TTL: Final = "make the origin send `CDN-Cache-Control: max-age=600` with public pages"
_REMOVE_PLUGIN_TTL: Final = (
    "remove the setting that adds this header, such as a cache plugin's `ExpiresByType text/html` "
    "in `.htaccess`"
)
_TTL_REMEDIES: Final = {"mediawiki": MEDIAWIKI_SETTING, "wordpress": _REMOVE_PLUGIN_TTL}
"""By recipe, the change at the origin that makes its pages cacheable, if not `_SEND_TTL`."""
_NO_SITEMAP: Final = (
    "No sitemap lists pages of this host that `robots.txt` allows, so most are cached only at "
    "their second view."
)
_ADD_SITEMAP: Final = (
    "To cache them earlier, enable the application's sitemap, or name it with `checks.sitemap`. "
    "If it exists, check the host name in its URLs, and `robots.txt`."
)
_NO_LISTING: Final = (
    "Only the front page was tested, because listing the others failed or took too long."
)
_REPEAT_TEST: Final = "Once the site is added, `neurocache doctor` repeats the test."
_PUBLIC_BASE: Final = re.compile(
    rb"https?://(?=.{1,100}\Z)(?:[a-z0-9-]{1,63}\.)+(?!localhost\b|localdomain\b)[a-z][a-z0-9-]+"
    rb"(?::[1-5]?[0-9]{1,4})?"
)
"""A base URL whose host is a domain name, and neither an address nor a name for this host."""
_ADOPTION: Final = (
    "The site names {url} as its URL. With that as its `public_url`, `localhost` shows the cached "
    "pages of that URL. Absolute links in them still lead there."
)
_LIMITS: Final = (
    "The test cannot see other pages, or what depends on a visitor's country, such as prices. Add "
    "a bypass rule for such pages."
)
_NO_EVIDENCE: Final = "No recipe is recommended, because the test has seen no public page to cache."
_PERSONAL_FORM: Final = (
    "No recipe is recommended, because pages differ between requests in {place}. A recipe shares "
    "no page with a changing form field, but others may have a session ID in a link or a script."
)
_OVERRULE: Final = (
    "If all anonymous visitors may get the same pages, create the configuration with "
    '`config init --for {recipe}`, or set `recipe = "{recipe}"` in an existing `[[site]]` table.'
)
_RETEST: Final = "Otherwise, correct the cause, and run `neurocache doctor` to repeat the test."
_EXCLUDE: Final = (
    "Otherwise, first add a bypass rule for all such pages, or mark them `private` in the origin."
)
_ADD_VARY: Final = "If the difference matters, make the origin name that header in `Vary`."
_REQUIREMENT: Final = (
    "Pages such as `{path}` depend on {dependencies}, which the origin does not declare in `Vary`. "
    "The recipe needs these settings, so that each client gets its own version:"
)


class _Survey(NamedTuple):
    """The front page and the listed pages under one base URL, or why they cannot be tested."""

    front_page: FetchedPage | None
    listing: Listing
    error: FetchFailed | None


class _Obstacle(NamedTuple):
    """Why a page is not cached, with the header lines that are the cause."""

    cause: str
    lines: Headers = Headers()


async def run_site_test(settings: SiteSettings, parser: Parser) -> SiteTest:
    """Test a site against its origin. If it has no recipe, the test assumes the recommended one.

    This ends within the timeouts of `page_fetcher`, and reports a failure in its result.
    """
    try:
        rules = await asyncio.to_thread(make_rules, settings)
    except (ConfigError, OSError) as error:
        return _report_untested(error=f"the site's rules cannot be used: {error}")
    if rules.config.serves_dashboard:
        return _report_untested(summary="The dashboard is never cached, so it needs no test.")
    origins = settings.list_origins()
    if not origins or origins[0].bucket.is_enabled:
        return _report_untested(summary="The site has no application to test.")
    fetcher = PageFetcher(settings, rules, parser, rules.config.public_url.encode())
    if (directory := origins[0].directory) is not None:
        return await _test_directory(rules.config, directory, fetcher)
    deadline_s = asyncio.get_running_loop().time() + find_survey_s_max()
    survey = await _survey_site(fetcher, rules.config)
    if not survey.listing.has_sitemap and _may_adopt(rules.config, fetcher.named_base):
        public_fetcher = PageFetcher(settings, rules, parser, fetcher.named_base)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline_s):
                public = await _survey_site(public_fetcher, rules.config)
            # Another site's address, such as that of a login server, makes nothing work better.
            if public.error is None and (survey.error or public.listing.has_sitemap):
                assert public.front_page is not None
                report = await _test_pages(settings, rules, public_fetcher, public)
                return _adopt(report, rules.config, public.front_page.url.base)
    return await _test_pages(settings, rules, fetcher, survey)


async def _test_directory(
    config: SiteConfig, directory: ServedDirectory, fetcher: PageFetcher
) -> SiteTest:
    recipe = config.recipe or GENERAL_RECIPE
    if reason := await asyncio.to_thread(directory.find_error):
        return _report_untested(recipe, error=reason)
    summary = "All visitors get the same files from a directory, so its pages will be cached."
    await fetcher.read_directory(Path(directory.path))
    return _adopt(_report_untested(recipe, summary), config, fetcher.named_base)


def _may_adopt(config: SiteConfig, base: bytes) -> bool:
    """Whether a site has no name of its own yet, and `base` has a public one."""
    is_unnamed = set(config.hosts) <= {DEFAULT_HOST, *LOCAL_HOSTS} and not config.public_url
    return is_unnamed and _PUBLIC_BASE.fullmatch(base) is not None


def _adopt(report: SiteTest, config: SiteConfig, base: bytes) -> SiteTest:
    """Add the settings with which `localhost` shows the site at `base`, if that is allowed."""
    if not _may_adopt(config, base):
        return report
    host = host_of(split_key(base).authority).decode()
    hosts = [*config.hosts] if config.is_default else [host, *config.hosts]
    text = _ADOPTION.format(url=base.decode())
    return report | {"adoption": {"text": text, "hosts": hosts, "public_url": base.decode()}}


async def _survey_site(fetcher: PageFetcher, config: SiteConfig) -> _Survey:
    front_page = None
    try:
        front_page = await fetcher.fetch_front_page()
        await _require_public_page(fetcher, front_page, has_recipe=bool(config.recipe))
    except FetchFailed as error:
        return _Survey(front_page, Listing([]), error)
    return _Survey(front_page, await fetcher.list_pages(front_page), None)


async def _test_pages(
    settings: SiteSettings, rules: SiteRules, fetcher: PageFetcher, survey: _Survey
) -> SiteTest:
    front_page, listing, error = survey
    suggested = "" if front_page is None else front_page.suggest_recipe()
    if error is not None:
        return _report_failure(rules.config, suggested, error)
    assert front_page is not None
    try:
        visits = await fetcher.compare_pages(front_page, listing.urls)
    except FetchFailed as failure:
        return _report_failure(rules.config, suggested, failure)
    own = await asyncio.to_thread(
        Trial, rules.config, make_policy(settings, rules), int(time.time())
    )
    return await asyncio.to_thread(_evaluate, own, suggested, visits, listing)


def _report_failure(config: SiteConfig, suggested: str, error: FetchFailed) -> SiteTest:
    report = _report_untested(config.recipe or "", error=str(error))
    report["is_unreachable"] = isinstance(error, NoResponse)
    if not config.recipe:
        report["findings"].append(_report_no_evidence(suggested or GENERAL_RECIPE))
    return report


async def _require_public_page(
    fetcher: PageFetcher, front_page: FetchedPage, *, has_recipe: bool
) -> None:
    """Raise FetchFailed unless the front page is an HTML page for anonymous visitors."""
    if front_page.redirect_problem:
        raise FetchFailed(front_page.redirect_problem)
    if (status := front_page.response.status) != HTTPStatus.OK:
        raise FetchFailed(f"the origin responded to the front page with status {status}")
    if not front_page.is_html:
        raise FetchFailed("the front page is not HTML")
    # This also starts the parser's process, which must not count toward the listing's timeout.
    if await fetcher.is_login(front_page) and not has_recipe:
        raise FetchFailed("the front page asks for a login")


def _report_untested(recipe: str = "", summary: str = "", *, error: str = "") -> SiteTest:
    return {
        "error": error,
        "is_unreachable": False,
        "recipe": recipe,
        "requirement": None,
        "summary": summary,
        "limits": "",
        "adoption": None,
        "pages": [],
        "findings": [],
    }


def _evaluate(own: Trial, suggested: str, visits: Visits, listing: Listing) -> SiteTest:
    pages = visits.pages
    trial = _choose_recipe(own, suggested, pages) if may_add_recipe(own.config) else own
    objections = [] if trial is own else list(_object_to_recipe(own, trial, visits))
    findings = objections + list(_explain_uncached(trial, pages, offers_rules=not objections))
    if trial is not own and not objections and not _has_evidence(trial, pages, findings):
        objections = [_report_no_evidence(trial.config.recipe or "")]
        findings += objections
    if objections:
        trial = own
    cached = [page for page in pages if _is_cached(trial, page)]
    findings += _warn_about_cached(cached, has_recipe=bool(trial.config.recipe))
    cacheable = cached + _list_without_ttl(trial, pages)
    if cacheable and listing.problem is ListingProblem.NO_SITEMAP and trial.config.has_checks:
        findings.append(_make_finding("no-sitemap", [], _NO_SITEMAP, _ADD_SITEMAP))
    if listing.problem is ListingProblem.FAILED:
        findings.append(_make_finding("no-listing", [], _NO_LISTING, _REPEAT_TEST))
    return {
        "error": "",
        "is_unreachable": False,
        "recipe": trial.config.recipe or "",
        "requirement": _find_requirement(cacheable) if trial.config.recipe else None,
        "summary": _summarize(own, trial, pages),
        "limits": _LIMITS if trial.config.recipe else "",
        "adoption": None,
        "pages": [{"path": _show(page), "is_cached": _is_cached(trial, page)} for page in pages],
        "findings": findings,
    }


def _find_requirement(cached: Sequence[ComparedPage]) -> SiteRequirement | None:
    paths = {
        dependency: _show(page)
        for page in cached
        for dependency in page.dependencies
        if dependency.remedy is not Remedy.NONE
    }
    if not paths:
        return None
    dependencies = " and on ".join(dependency.description for dependency in paths)
    text = _REQUIREMENT.format(path=min(paths.values()), dependencies=dependencies)
    settings = make_settings(paths)
    return {"text": text, "lines": format_settings(settings), "settings": settings}


def _has_evidence(
    trial: Trial, pages: Sequence[ComparedPage], findings: Sequence[SiteTestFinding]
) -> bool:
    """Whether a page is the same for both visitors, and is cached at least with an offered rule or
    with a TTL from the origin.
    """
    if any(finding["fix"] for finding in findings):
        return True
    if any(_is_cached(trial, page) and not page.is_personal for page in pages):
        return True
    # The recipe shares none of the tested pages, so all must be safe to share in place of others.
    if any(page.is_personal or _describe_without_remedy(page) for page in pages):
        return False
    return bool(_list_without_ttl(trial, pages))


def _list_without_ttl(trial: Trial, pages: Sequence[ComparedPage]) -> list[ComparedPage]:
    """Return the pages that the site would cache if the origin gave them a TTL."""
    uncached = (page for page in pages if not _is_cached(trial, page))
    causes = ((page, _find_obstacle(trial, page).cause) for page in uncached)
    return [page for page, cause in causes if cause == "no-ttl" or _is_wiki(trial, cause)]


def _choose_recipe(own: Trial, suggested: str, pages: Sequence[ComparedPage]) -> Trial:
    """Prefer the application's recipe, unless only the general one would cache a page."""
    names = list_candidates([suggested]) if RECIPES[suggested].purges else [suggested]
    trials = [own.with_recipe(name) for name in names]
    return next((each for each in trials if _count_cached(each, pages)), trials[0])


def _is_cached(trial: Trial, page: ComparedPage) -> bool:
    return _has_ttl(trial.for_personal_forms if page.has_personal_form else trial, page)


def _has_ttl(trial: Trial, page: ComparedPage) -> bool:
    """Whether a page's URL and headers make it cacheable, whatever its content."""
    return any(trial.would_cache(_get_url(page), headers) for headers in page.responses)


def _count_cached(trial: Trial, pages: Sequence[ComparedPage]) -> int:
    return len([page for page in pages if _is_cached(trial, page)])


def _list_gained(old: Trial, new: Trial, pages: Sequence[ComparedPage]) -> list[ComparedPage]:
    return [page for page in pages if _has_ttl(new, page) and not _has_ttl(old, page)]


def _get_url(page: ComparedPage) -> bytes:
    return page.url.base + page.url.target


def _show(page: ComparedPage) -> str:
    return _show_url(page.url)


def _show_url(url: Url) -> str:
    return url.target[:SHOWN_LENGTH_MAX].decode().replace("`", "%60")


def _summarize(own: Trial, trial: Trial, pages: Sequence[ComparedPage]) -> str:
    recipe = trial.config.recipe
    condition = f"With the recipe `{recipe}`" if recipe else "Without a recipe"
    count, own_count = _count_cached(trial, pages), _count_cached(own, pages)
    noun = "pages" if len(pages) > 1 else "page"
    text = f"{condition}, {count} of {len(pages)} tested {noun} will be cached."
    if own_count < count:
        text += f" Without a recipe, {own_count or 'none'} will."
    return text


# ---------------------------------------------------------------- findings


def _make_finding(
    cause: str, pages: Sequence[ComparedPage], text: str, action: str
) -> SiteTestFinding:
    return {
        "cause": cause,
        "text": text,
        "paths": [_show(page) for page in pages],
        "action": action,
        "fix": None,
        "settings": {},
    }


def _report_no_evidence(recipe: str) -> SiteTestFinding:
    action = f"{_OVERRULE.format(recipe=recipe)} {_RETEST}"
    return _make_finding("no-evidence", [], _NO_EVIDENCE, action)


def _object_to_recipe(own: Trial, trial: Trial, visits: Visits) -> Iterator[SiteTestFinding]:
    """Yield the signs that a recipe would share what belongs to one visitor or one network."""
    recipe = trial.config.recipe
    start = f"No recipe is recommended, because `{recipe}` would share pages that"
    action = f"{_OVERRULE.format(recipe=recipe)} {_EXCLUDE}"
    if restricted := [
        url for url in visits.restricted if not trial.bypasses(url.base + url.target)
    ]:
        text = f"{start} the origin denies or redirects, maybe only for some networks."
        finding = _make_finding("restricted", [], text, action)
        yield finding | {"paths": [_show_url(url) for url in restricted]}
    gained = _list_gained(own, trial, visits.pages)
    if personal := [page for page in gained if page.is_personal]:
        text = f"{start} {_describe_personal(personal[0])}."
        if personal[0].has_personal_form:
            text = _PERSONAL_FORM.format(place=personal[0].place)
        yield _make_finding("personal", personal, text, action)
    if dependent := [page for page in gained if _describe_without_remedy(page)]:
        text = f"{start} depend on {_describe_without_remedy(dependent[0])}."
        action = f"{_ADD_VARY} {_OVERRULE.format(recipe=recipe)}"
        yield _make_finding("request-header", dependent, text, action)
    if failed := [
        each for each in visits.failed if not trial.bypasses(each.url.base + each.url.target)
    ]:
        text = f"{start} could not be compared: {failed[0].reason}."
        finding = _make_finding("failed", [], text, f"{_OVERRULE.format(recipe=recipe)} {_RETEST}")
        yield finding | {"paths": [_show_url(each.url) for each in failed]}


def _describe_without_remedy(page: ComparedPage) -> str:
    """Return a dependency that no setting covers, or an empty string."""
    return next((each.description for each in page.dependencies if each.remedy is Remedy.NONE), "")


def _describe_personal(page: ComparedPage) -> str:
    if page.has_token:
        return "have a CSRF token"
    if page.difference is Difference.ADDRESS:
        return f"depend on the visitor's address or network, in {page.place}"
    return f"differ between requests in {page.place}, as with a session ID"


def _warn_about_cached(
    cached: Sequence[ComparedPage], *, has_recipe: bool
) -> Iterator[SiteTestFinding]:
    """Yield a warning for pages that are shared although no requirement makes that correct."""

    def describe_dependency(page: ComparedPage) -> str:
        if has_recipe:
            return _describe_without_remedy(page)
        return next((each.description for each in page.dependencies), "")

    if personal := [page for page in cached if page.is_personal]:
        text = f"Such pages will be shared although they {_describe_personal(personal[0])}."
        yield _make_finding("shared", personal, text, wording.BYPASS_IF_PERSONAL)
    elif dependent := list(filter(describe_dependency, cached)):
        dependency = describe_dependency(dependent[0])
        text = f"Such pages will be shared although they depend on {dependency}."
        yield _make_finding("shared", dependent, text, _ADD_VARY)


def _explain_uncached(
    trial: Trial, pages: Sequence[ComparedPage], *, offers_rules: bool
) -> Iterator[SiteTestFinding]:
    """Yield one finding for each cause, with a rule if a safe one removes it."""
    groups = defaultdict[str, list[ComparedPage]](list)
    lines = defaultdict[str, Headers](Headers)
    for page in pages:
        if not _is_cached(trial, page):
            cause, found = _find_obstacle(trial, page)
            groups[cause].append(page)
            lines[cause] = lines[cause].extend(found)
    for cause, group in groups.items():
        reason = wording.describe_cause(cause, _list_names(cause, lines[cause]))
        text = f"Such pages are not cached because {reason}."
        finding = _make_finding(cause, group, text, wording.ACTIONS[cause])
        if cause == "unstable" and lines[cause]:
            finding["action"] = wording.UNSTABLE_WITH_COOKIE
        elif cause == "no-ttl" and not trial.config.recipe:
            finding["action"] = wording.SET_TTL
        elif offers_rules and (cause in ("set-cookie", "no-ttl") or _is_wiki(trial, cause)):
            finding = _offer_rule(trial, pages, finding, lines[cause])
        yield finding


def _is_wiki(trial: Trial, cause: str) -> bool:
    """Whether the cause may be only that MediaWiki runs without `$wgUseCdn`."""
    return cause == "private" and trial.config.recipe == "mediawiki"


def _find_obstacle(trial: Trial, page: ComparedPage) -> _Obstacle:
    """Find the cause with the engine's rules, by adding each header to a cacheable response."""
    url = _get_url(page)
    received = Headers(line for headers in page.responses for line in headers)

    def select_blocking(name: bytes) -> Headers:
        lines = received.only({name})
        return Headers(
            each for each in lines if not trial.would_cache(url, _CACHEABLE.extend([each]))
        )

    if trial.bypasses(url):
        return _Obstacle("bypass")
    if any(map(is_private, page.responses)):
        return _Obstacle("private")
    cookies = select_blocking(b"set-cookie")
    if cookies and page.difference is not Difference.NONE:
        return _Obstacle("unstable", cookies)
    if cookies:
        return _Obstacle("set-cookie", cookies)
    if vary := select_blocking(b"vary"):
        return _Obstacle("vary", vary)
    if page.has_personal_form:
        return _Obstacle("personal-form")
    if trial.would_cache(url, page.responses[0].without(b"content-security-policy")):
        return _Obstacle("csp-nonce")
    if page.difference is not Difference.NONE:
        return _Obstacle("unstable")
    return _Obstacle("no-ttl", received.only({b"cache-control", b"expires"}))


def _list_names(cause: str, lines: Headers) -> list[str]:
    """Return what to name for these header lines, in a form that is safe to show."""
    if cause == "vary":
        return ["*"] if b"*" in lines.list_members(b"vary") else ["too many headers"]
    causes = (list_causes("set-cookie", b"", Headers([line]).to_bytes()) for line in lines)
    return [item.partition(":")[2] for items in causes for item in items]


def _offer_rule(
    trial: Trial, pages: Sequence[ComparedPage], finding: SiteTestFinding, lines: Headers
) -> SiteTestFinding:
    """Return the finding with the rule against `lines`, or with the reason why there is none."""
    rule: AdviceRule
    veto = fixes.find_site_veto(trial.config, trial.policy)
    if finding["cause"] == "set-cookie":
        rule = "key_cookies"
        values = sorted(set(_list_names("set-cookie", lines)))
        action = _KEY_COOKIES.format(names=wording.format_names(values))
        veto = veto or fixes.find_key_cookie_veto(values, lines.get_all(b"set-cookie"))
    else:
        rule = "override_ttl"
        if _is_wiki(trial, finding["cause"]):
            values = [fixes.MEDIAWIKI_DIRECTIVES]
        else:
            values = [fixes.find_revalidation_directives(lines)]
        remedy = _TTL_REMEDIES.get(trial.config.recipe or "", _SEND_TTL)
        action = _OVERRIDE_TTL.format(remedy=remedy, value=values[0])
        if not values[0]:
            return finding
    settings = fixes.add_rule({}, rule, values)
    if veto := veto or _find_rule_veto(trial, pages, settings):
        return finding | {"action": f"{wording.describe_veto(veto)} {finding['action']}"}
    return finding | {"action": action, "fix": fixes.make_fix(rule, values), "settings": settings}


def _find_rule_veto(
    trial: Trial, pages: Sequence[ComparedPage], settings: dict[str, object]
) -> str:
    """Return why a dry run speaks against a rule, or an empty string."""
    if not any(rule.signed_in for rule in trial.config.bypass):
        return "the site has no bypass rule for logged-in users"
    if trial.config.cache.set_cookie == "strip":
        return "the site strips `Set-Cookie`, so it would also share pages that start a session"
    added, errors = read_sites([settings | PLACEHOLDER_KEYS], lambda *_: "", Path)
    gained = [] if errors else _list_gained(trial, trial.with_rules(added[0]), pages)
    if not gained:
        return "one rule alone would not make them cacheable"
    for page in gained:
        if page.has_token:
            return f"`{_show(page)}` has a CSRF token"
        if page.is_personal:
            return f"`{_show(page)}` differed between two visitors"
        if page.dependencies:
            return f"`{_show(page)}` depends on {page.dependencies[0].description}"
    return ""
