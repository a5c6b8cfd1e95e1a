"""Classification of request headers and cookies: ignored ones, and ones that clients must not
spoof.
"""

from __future__ import annotations

import pytest

from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import (
    IgnoredCookies,
    is_client_claim,
    is_proxy_header,
    parse_cookies,
)
from tests.engine.http.caching_rules import (
    ignores_all,
    is_ignored_header,
    is_internal,
    unkeyed_names,
)

CLIENTS = {
    "Chrome, navigation": "Host Connection Cache-Control sec-ch-ua sec-ch-ua-mobile "
    "sec-ch-ua-platform Upgrade-Insecure-Requests User-Agent Accept Sec-Fetch-Site Sec-Fetch-Mode "
    "Sec-Fetch-User Sec-Fetch-Dest Referer Accept-Encoding Accept-Language Cookie Priority "
    "If-None-Match If-Modified-Since Sec-Purpose Purpose Save-Data DNT Sec-GPC Device-Memory DPR "
    "Viewport-Width RTT Downlink ECT Available-Dictionary X-Client-Data",
    "Firefox": "Host User-Agent Accept Accept-Language Accept-Encoding Connection Referer Cookie "
    "Upgrade-Insecure-Requests Sec-Fetch-Dest Priority Pragma Cache-Control TE Alt-Used X-Moz "
    "Origin Range If-Range",
    "a browser that returns over HTTP/3": "Host User-Agent Accept Accept-Encoding Early-Data",
    "Android web view": "Host User-Agent Accept X-Requested-With Sec-Fetch-Site",
    "iOS video": "Host X-Playback-Session-Id Range Accept User-Agent",
    "scripts of pages": "X-Requested-With X-CSRF-Token X-XSRF-TOKEN Content-Type Accept Origin",
    "Googlebot": "Host Connection Accept From User-Agent Accept-Encoding If-Modified-Since "
    "AMP-Cache-Transform Signature Signature-Input Signature-Agent",
    "curl": "Host User-Agent Accept Range Content-Type Expect",
    "ffmpeg": "User-Agent Accept Range Connection Host Icy-MetaData",
    "npm": "npm-command npm-session npm-scope pacote-version pacote-req-type pacote-pkg-id",
    "tracing": "traceparent tracestate baggage b3 X-B3-TraceId X-B3-Sampled X-Request-ID "
    "X-Correlation-ID X-Amzn-Trace-Id X-Cloud-Trace-Context sentry-trace X-Datadog-Trace-Id newrelic",
    "proxies": "Via CDN-Loop X-Forwarded-For X-Forwarded-Proto X-Forwarded-Host Forwarded "
    "X-Real-IP CF-Ray CF-Connecting-IP CF-IPCountry CF-Visitor X-Varnish X-Akamai-Config-Log-Detail",
    "Fastly": "Fastly-Client Fastly-Client-IP Fastly-FF Fastly-SSL X-Timer X-Varnish "
    "X-Forwarded-Server CDN-Loop",
    "bunny.net": "CDN-PullZoneId CDN-RequestId CDN-RequestCountryCode CDN-RequestStateCode "
    "CDN-ServerId CDN-ServerZone CDN-ConnectionId CDN-LoopCount CDN-JA4 CDN-Bot CDN-Host "
    "CDN-MobileDevice X-Real-IP X-Forwarded-For Via",
    "balancers and edges of clouds": "X-AppGW-Trace-Id X-Forwarded-Port X-Original-Host "
    "X-Railway-Edge X-Railway-Request-Id X-SigSci-RequestID EO-Connecting-IP EO-Log-UUID "
    "CDN-Src-IP Ali-CDN-Real-IP X-Forward-Port",
}
HARMLESS = """
_ga _ga_K3LD9XQ2 _gid _gat_gtag_UA_1 _gcl_au __utmz __gads _fbp _pk_id.1.1fff _pk_ses.1.1fff
_hjSessionUser_1 _hjSession_1 _clck _uetsid __hstc hubspotutk __hssrc _ym_uid ajs_anonymous_id __cf_bm
cf_clearance AWSALB AWSALBCORS CookieConsent OptanonConsent OptanonAlertBoxClosed euconsent-v2
cookielawinfo-checkbox-necessary cmplz_marketing cookieconsent_status sbjs_first incap_ses_1_2
"""
PERSONAL = """
session sessionid PHPSESSID JSESSIONID connect.sid csrftoken XSRF-TOKEN laravel_session
wordpress_logged_in_1 wp-settings-1 wp_woocommerce_session_1 woocommerce_items_in_cart
comment_author_1 SSESSabc remember_token auth user_id lang theme __Host-session __Secure-next-auth
_gaa _ga-session _pk GA cookieconsen ga_ _session_id _csrf _shop_session _gateway_session
AWSELBAuthSessionCookie-0 AWSALBAuthNonce __hsmem stg_session bm_session _hj_session _cb_session
"""


@pytest.mark.parametrize("client", CLIENTS)
def test_common_client_headers_do_not_prevent_sharing(client: str) -> None:
    names = tuple(name.lower().encode("ascii") for name in CLIENTS[client].split())
    assert unkeyed_names(names) == frozenset()


@pytest.mark.parametrize(
    "name",
    [
        *("Daphne-Root-Path", "SCRIPT_NAME", "Script-Name", "X-Script-Name", "PATH_INFO", "Proxy"),
        *("X-Sendfile-Type", "X-Accel-Mapping", "X-Accel-Redirect", "X-Middleware-Subrequest"),
        *("X-Original-URL", "X-Rewrite-URL", "X-HTTP-Method-Override", "Https", "Request-URI"),
    ],
)
def test_internal_gateway_headers_cannot_be_spoofed(name: str) -> None:
    assert is_internal(name.encode("ascii"))
    assert is_client_claim(name.encode("ascii"))
    assert not is_ignored_header(name.encode("ascii"))


@pytest.mark.parametrize(
    "name", ["CDN-Src-IP", "Proxy-Client-IP", "WL_Proxy_Client_IP", "EO-Connecting-IP", "CDN-Host"]
)
def test_proxy_headers_from_clients_are_not_trusted(name: str) -> None:
    assert is_client_claim(name.encode("ascii"))


@pytest.mark.parametrize(
    "name", ["Remote-User", "X-Forwarded-User", "X-Auth-Request-Email", "SSL-Client-Verify"]
)
def test_identity_headers_are_never_ignored(name: str) -> None:
    assert is_proxy_header(name.encode("ascii"))
    assert not is_ignored_header(name.encode("ascii"))


@pytest.mark.parametrize(
    "name",
    [
        *("RSC", "X-Evil", "X-Api-Key", "Accept_Language", "X-Nuxt-No-SSR"),
        *("X-Middleware-Prefetch", "Content-Encoding", "HX-Request", "Last-Event-ID", "A-IM"),
        "X-NextJS-Data",  # without a Location, redirects of Next.js lead nowhere (CVE-2026-44572)
    ],
)
def test_unknown_headers_are_not_ignored(name: str) -> None:
    lower = name.lower().encode("ascii")
    assert unkeyed_names((b"accept", lower)) == {lower}
    assert unkeyed_names((b"accept", lower), (lower[:2] + b"*",)) == frozenset()


@pytest.mark.parametrize(
    ("name", "main"),
    [(b"hx-target", b"hx-request"), (b"hx-boosted", b"hx-request"), (b"next-url", b"rsc")],
)
def test_companion_headers_are_not_ignored_on_their_own(name: bytes, main: bytes) -> None:
    """An origin that returns a fragment for HX-Target alone would poison the cache for all clients."""
    assert unkeyed_names((b"accept", name)) == {name}
    assert unkeyed_names((b"accept", main, name)) == {main}, "which Vary has to name"
    assert unkeyed_names((name,), (name,)) == frozenset()


# -- Ignored cookies: those set by analytics scripts, consent banners and load balancers.


def with_cookie(*lines: str) -> Headers:
    return Headers((b"Cookie", line.encode()) for line in lines)


@pytest.mark.parametrize("name", HARMLESS.split())
def test_analytics_cookies_are_ignored(name: str) -> None:
    assert ignores_all(IgnoredCookies(), with_cookie(f"_ga=1; {name}=2"))


@pytest.mark.parametrize("name", PERSONAL.split())
def test_any_other_cookie_is_a_session_cookie(name: str) -> None:
    cookies = IgnoredCookies()
    for lines in ((f"{name}=1",), (f"_ga=1;{name}=",), ("_ga=1", f"  {name} "), (f"{name}",)):
        assert not ignores_all(cookies, with_cookie(*lines))


def test_absent_or_nameless_cookies_are_anonymous() -> None:
    for line in ("", ";", " ; \t;", "_ga"):
        assert ignores_all(IgnoredCookies(), with_cookie(line))
    assert ignores_all(IgnoredCookies(), Headers())


@pytest.mark.parametrize("hidden", [",", ", ", " ", "\t", '"', "\\", "\xa0", "\x85"])
def test_session_cookie_hidden_in_a_value_is_detected(hidden: str) -> None:
    """Python's SimpleCookie splits at spaces, and RFC 2109 servers split at commas."""
    cookies = IgnoredCookies()
    headers = Headers([(b"Cookie", f"_ga=1{hidden}session=ann".encode("latin-1"))])
    assert not ignores_all(cookies, headers)
    assert not ignores_all(cookies, with_cookie("=session=ann"))


def test_consent_banner_values_are_not_session_cookies() -> None:
    odd = "," * 30_000  # Parsed in a single pass, however long.
    for value in (
        "consentid:a,consent:yes,action:yes",
        "{stamp:%27a==%27%2Cver:1}",
        "a=b&c=d",
        odd,
    ):
        assert ignores_all(
            IgnoredCookies(), with_cookie(f"cookieyes-consent={value}; CookieConsent={value}")
        )


def test_an_operator_adds_names() -> None:
    cookies = IgnoredCookies([b"theme", b"ab_*"])
    assert ignores_all(cookies, with_cookie("theme=1; ab_1=2; _ga=3"))
    assert not ignores_all(cookies, with_cookie("theme2=1"))
    assert IgnoredCookies([b"*"]).patterns == (b"*",)


def test_patterns_are_sorted_and_none_covers_another() -> None:
    starts = [pattern.rstrip(b"*") for pattern in IgnoredCookies([b"_g*", b"_ga_x"]).patterns]
    assert starts == sorted(starts)
    assert b"_g" in starts
    assert not [start for start in starts if start.startswith(b"_g") and start != b"_g"]


def test_cookies_are_read_in_order_from_all_lines() -> None:
    assert parse_cookies(with_cookie("a=1; b = 2;c", "a=3")) == [
        (b"a", b"1"),
        (b"b ", b" 2"),
        (b"c", b""),
        (b"a", b"3"),
    ]
