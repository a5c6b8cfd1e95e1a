"""Classification of request headers and cookies: ignored ones, and ones that clients must not
spoof.
"""

from __future__ import annotations

import pytest

from neuro.http.headers import Fields
from neuro.http.proxying.forwarding import is_client_claim
from neuro.http.proxying.header_classes import is_claim, is_harmless, is_internal, unkeyed_names
from neuro.http.proxying.ignored_cookies import HarmlessCookies, cookies_of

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
def test_what_clients_in_use_send_keeps_no_answer_from_others(client: str) -> None:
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
def test_nobody_imitates_a_gateways_inside(name: str) -> None:
    assert is_internal(name.encode("ascii"))
    assert is_client_claim(name.encode("ascii"))
    assert not is_harmless(name.encode("ascii"))


@pytest.mark.parametrize(
    "name", ["CDN-Src-IP", "Proxy-Client-IP", "WL_Proxy_Client_IP", "EO-Connecting-IP", "CDN-Host"]
)
def test_what_only_a_proxy_knows_is_not_believed_of_clients(name: str) -> None:
    assert is_client_claim(name.encode("ascii"))


@pytest.mark.parametrize(
    "name", ["Remote-User", "X-Forwarded-User", "X-Auth-Request-Email", "SSL-Client-Verify"]
)
def test_an_identity_is_a_claim_and_never_harmless(name: str) -> None:
    assert is_claim(name.encode("ascii"))
    assert not is_harmless(name.encode("ascii"))


@pytest.mark.parametrize(
    "name",
    [
        *("RSC", "X-Evil", "X-Api-Key", "Accept_Language", "X-Nuxt-No-SSR"),
        *("X-Middleware-Prefetch", "Content-Encoding", "HX-Request", "Last-Event-ID", "A-IM"),
        "X-NextJS-Data",  # without a Location, redirects of Next.js lead nowhere (CVE-2026-44572)
    ],
)
def test_what_is_not_known_is_not_harmless(name: str) -> None:
    lower = name.lower().encode("ascii")
    assert unkeyed_names((b"accept", lower)) == {lower}
    assert unkeyed_names((b"accept", lower), (lower[:2] + b"*",)) == frozenset()


@pytest.mark.parametrize(
    ("name", "main"),
    [(b"hx-target", b"hx-request"), (b"hx-boosted", b"hx-request"), (b"next-url", b"rsc")],
)
def test_what_scripts_send_beside_another_field_is_odd_alone(name: bytes, main: bytes) -> None:
    """An origin that returns a fragment for HX-Target alone would poison the cache for all clients."""
    assert unkeyed_names((b"accept", name)) == {name}
    assert unkeyed_names((b"accept", main, name)) == {main}, "which Vary has to name"
    assert unkeyed_names((name,), (name,)) == frozenset()


# -- Ignored cookies: those set by analytics scripts, consent banners and load balancers.


def asks(*lines: str) -> Fields:
    return Fields((b"Cookie", line.encode()) for line in lines)


@pytest.mark.parametrize("name", HARMLESS.split())
def test_what_browsers_get_from_scripts_means_nobody(name: str) -> None:
    assert HarmlessCookies().are_all_of(asks(f"_ga=1; {name}=2"))


@pytest.mark.parametrize("name", PERSONAL.split())
def test_any_other_cookie_may_mean_a_person(name: str) -> None:
    cookies = HarmlessCookies()
    for lines in ((f"{name}=1",), (f"_ga=1;{name}=",), ("_ga=1", f"  {name} "), (f"{name}",)):
        assert not cookies.are_all_of(asks(*lines))


def test_no_cookie_and_no_name_mean_nobody() -> None:
    for line in ("", ";", " ; \t;", "_ga"):
        assert HarmlessCookies().are_all_of(asks(line))
    assert HarmlessCookies().are_all_of(Fields())


@pytest.mark.parametrize("hidden", [",", ", ", " ", "\t", '"', "\\", "\xa0", "\x85"])
def test_a_login_that_some_servers_find_in_a_value_is_one(hidden: str) -> None:
    """Python's SimpleCookie splits at spaces, and RFC 2109 servers split at commas."""
    cookies = HarmlessCookies()
    fields = Fields([(b"Cookie", f"_ga=1{hidden}session=ann".encode("latin-1"))])
    assert not cookies.are_all_of(fields)
    assert not cookies.are_all_of(asks("=session=ann"))


def test_what_banners_write_into_their_values_is_no_login() -> None:
    odd = "," * 30_000  # Parsed in a single pass, however long.
    for value in (
        "consentid:a,consent:yes,action:yes",
        "{stamp:%27a==%27%2Cver:1}",
        "a=b&c=d",
        odd,
    ):
        assert HarmlessCookies().are_all_of(
            asks(f"cookieyes-consent={value}; CookieConsent={value}")
        )


def test_an_operator_adds_names() -> None:
    cookies = HarmlessCookies([b"theme", b"ab_*"])
    assert cookies.are_all_of(asks("theme=1; ab_1=2; _ga=3"))
    assert not cookies.are_all_of(asks("theme2=1"))
    assert HarmlessCookies([b"*"]).patterns == (b"*",)


def test_patterns_are_sorted_and_none_covers_another() -> None:
    starts = [pattern.rstrip(b"*") for pattern in HarmlessCookies([b"_g*", b"_ga_x"]).patterns]
    assert starts == sorted(starts)
    assert b"_g" in starts
    assert not [start for start in starts if start.startswith(b"_g") and start != b"_g"]


def test_cookies_are_read_in_order_from_all_lines() -> None:
    assert cookies_of(asks("a=1; b = 2;c", "a=3")) == [
        (b"a", b"1"),
        (b"b ", b" 2"),
        (b"c", b""),
        (b"a", b"3"),
    ]
