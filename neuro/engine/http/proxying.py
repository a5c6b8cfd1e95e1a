"""The request headers and cookies that a proxy removes or ignores, or that can affect a response.

The engine applies these rules. Each section below names its source in zig/src.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Final

from neuro.abi import calls, constants

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from neuro.engine.http.headers import Headers


# -- Classes of request header names (http/proxying).


def is_client_claim(name: bytes) -> bool:
    """Whether a client must not send this header, at least in a request that uses the cache."""
    return calls.is_client_claim(name)


def is_proxy_header(name: bytes) -> bool:
    """Whether a request header may only be set by a trusted proxy, such as `X-Forwarded-For`."""
    return calls.is_proxy_header(name)


def identifies_client(name: bytes) -> bool:
    """Whether a request header identifies the client by address, user name or credentials."""
    return calls.identifies_client(name)


# -- The headers of XHR, JSON and prefetch requests (rules/implicit_vary.zig).

_PURPOSES: Final = (b"sec-purpose", b"purpose", b"x-moz", b"x-purpose")
IMPLICIT_VARY_GROUPS: Final = {
    b"accept": (b"accept",),
    b"content-type": (b"content-type",),
    b"x-requested-with": (b"x-requested-with",),
    b"sec-purpose": _PURPOSES,
}
"""Lower-case names of fields, by the one that stands for those of the same meaning."""
IMPLICIT_VARY_NAMES: Final = frozenset(chain.from_iterable(IMPLICIT_VARY_GROUPS.values()))


# -- Patterns for the names of cookies and headers (rules/wildcard.zig).


class NamePatterns:
    """The set of names that match any of the patterns, with case. `*` matches any bytes."""

    __slots__ = ("_patterns",)

    def __init__(self, patterns: Iterable[str]) -> None:
        self._patterns = [pattern.encode("ascii") for pattern in patterns]

    def __contains__(self, name: bytes) -> bool:
        return bool(self._patterns and calls.matches_wildcard(name, self._patterns))


# -- Cookies that are known not to affect a response (rules/ignored_cookies.zig).
#
# Analytics scripts, consent banners and load balancers set cookies in every browser, but responses
# rarely depend on them. Any other cookie is treated as a session cookie, because a list of session
# cookie names would never be complete. http/caching/sharing.zig decides how that affects caching.
#
# Source: each product's documentation of its cookie names.

# A trailing `*` matches any suffix. The prefix must not be one that a session cookie could have:
# frameworks derive those from the application's name (`_shop_session`).
_ANALYTICS: Final = (
    # Google Analytics, Tag Manager and Ads
    b"_ga _ga_* _gid _gat _gat_* _gac_* _gcl_au _gcl_aw _gcl_dc _gcl_gb _gcl_gs _gcl_ls _dc_gtm_* "
    b"__utma __utmb __utmc __utmt __utmv __utmx __utmz __gads __gpi __eoi FPAU FPID FPLC "
    # Matomo, Piwik PRO, Yandex Metrica, Snowplow, Adobe Analytics
    b"_pk_* stg_traffic_source_priority stg_last_interaction stg_returning_visitor "
    b"stg_externalReferrer _ym_d _ym_isad _ym_uid _ym_visorc _sp_id.* _sp_ses.* AMCV_* AMCVS_* "
    b"s_cc s_ecid s_fid s_sq s_vi "
    # Session recording and monitoring: Hotjar, Clarity, Heap, FullStory, Dynatrace, Datadog
    b"_hjSession_* _hjSessionUser_* _hjFirstSeen _hjIncludedInSessionSample* "
    b"_hjAbsoluteSessionInProgress _hjTLDTest _hjid _clck _clsk _hp2_id.* _hp2_ses_props.* fs_lua "
    b"fs_uid dtCookie dtPC dtSa rxVisitor rxvt _dd_s "
    # Segment, Amplitude, PostHog, Chartbeat, Parse.ly, HubSpot, Marketo, Klaviyo, WooCommerce
    b"ajs_anonymous_id ajs_user_id ajs_group_id AMP_* ph_phc_* _cb _cb_ls _cb_svref _chartbeat2 "
    b"_parsely_session _parsely_visitor __hssc __hssrc __hstc hubspotutk _mkto_trk __kla_id tk_ai "
    b"tk_lr tk_or tk_qs tk_r3d sbjs_current sbjs_current_add sbjs_first sbjs_first_add "
    b"sbjs_migrations sbjs_session sbjs_udata "
    # Advertising
    b"_fbc _fbp _ttp _tt_enable_cookie ttcsid ttcsid_* _uetsid _uetvid _uetmsclkid _pin_unauth "
    b"_epik _derived_epik _scid _scid_r _sctr _rdt_uuid _twclid li_fat_id cto_bundle __qca "
).split()
_CONSENT: Final = (
    b"CookieConsent CookieConsentBulkSetting-* cookieconsent_* cookie_consent cookie-consent "
    b"OptanonAlertBoxClosed OptanonConsent eupubconsent* euconsent* usprivacy cookielawinfo-* "
    b"CookieLawInfoConsent viewed_cookie_policy cookieyes-consent cmplz_* borlabs-cookie "
    b"borlabs-cookie-* cookie_notice_accepted hu-consent moove_gdpr_popup cc_cookie didomi_token "
    b"_iub_cs-* axeptio_* tarteaucitron CookieScriptConsent cmapi_cookie_privacy cmapi_gtm_bl "
    b"notice_behavior notice_gdpr_prefs notice_preferences klaro real_cookie_banner* "
    b"cookie-agreed cookie-agreed-* mtm_consent* mtm_cookie_consent "
).split()
_INFRASTRUCTURE: Final = (
    # Load balancers. No wildcard for AWS, whose login cookie is `AWSELBAuthSessionCookie-0`.
    b"AWSALB AWSALBCORS AWSALBTG AWSALBTGCORS AWSELB AWSELBCORS ARRAffinity ARRAffinitySameSite "
    b"ApplicationGatewayAffinity ApplicationGatewayAffinityCORS BIGipServer* GCLB SERVERID "
    # WordPress tests whether the browser accepts cookies.
    b"wordpress_test_cookie "
    # Bot detection
    b"__cf_bm __cflb __cfruid _cfuvid cf_clearance _abck ak_bmsc bm_lso bm_mi bm_s bm_so bm_ss "
    b"bm_sv bm_sz incap_ses_* nlbi_* visid_incap_* datadome aws-waf-token "
).split()

OWN_COOKIE_PREFIX: Final = constants.OWN_COOKIE_PREFIX
"""Name prefix of NeuroCache's own cookies, such as the dashboard's, which browsers send to every
port of the host (RFC 6265 section 8.5). They are never forwarded to an origin.
"""


class IgnoredCookies:
    """The set of cookie names that do not affect caching: the built-in list plus the operator's."""

    __slots__ = ("patterns",)

    def __init__(self, more: Iterable[bytes] = ()) -> None:
        wanted = {*_ANALYTICS, *_CONSENT, *_INFRASTRUCTURE, OWN_COOKIE_PREFIX + b"*", *more}
        wildcards = sorted(name for name in wanted if b"*" in name[:-1])
        wanted.difference_update(wildcards)
        prefixes = {name[:-1] for name in wanted if name.endswith(b"*")}
        # Drop prefixes that another one covers, so that the engine needs only one lookup per name.
        shortest = tuple(
            start
            for start in prefixes
            if not any(start != other and start.startswith(other) for other in prefixes)
        )
        names = frozenset(
            name for name in wanted if not name.endswith(b"*") and not name.startswith(shortest)
        )
        sortable = [(start, b"*") for start in shortest]
        sortable += [(name, b"") for name in names]
        self.patterns = (*(name + end for name, end in sorted(sortable)), *wildcards)
        """Names and prefixes, sorted without their `*`, followed by patterns with an inner `*`."""


def list_consent_cookies(configured: Collection[str]) -> list[bytes]:
    """Return the patterns of the built-in consent cookies, in the order that the engine needs.

    The engine verifies that they do not change a page, except those that the site has `configured`.
    """
    patterns = (name for name in _CONSENT if name.decode() not in configured)
    return sorted(patterns, key=lambda name: name.removesuffix(b"*"))


def parse_cookies(headers: Headers) -> list[tuple[bytes, bytes]]:
    """Parse the request's cookies into name and value pairs, in order.

    Source: RFC 6265 section 5.4.
    """
    pairs = [part.partition(b"=") for part in _parts_of(headers)]
    return [(name, value) for name, _, value in pairs if name]


def _parts_of(headers: Headers) -> list[bytes]:
    lines = headers.get_all(b"cookie")
    return [part.strip(b" \t") for line in lines for part in line.split(b";")]
