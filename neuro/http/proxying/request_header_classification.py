"""Classification of request headers by name, to prevent header spoofing and cache poisoning.

Any header that reaches an origin can affect its response, and most are not in the cache key. A
denylist would never be complete, so this module has an allowlist of ignored headers. The response
to a request with any other header is not shared, unless that header is in Vary or in the site's
cache key. An origin whose response depends on an ignored header, such as User-Agent, must list it
in Vary, as for any cache (RFC 9111 section 4.1).

Header values are not examined here; see `implicit_vary` and `ignored_cookies`.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from neuro.http.proxying.cookie_header_wildcards import is_listed

# Headers that gateways (CGI, WSGI, Rack, FastCGI) and frameworks treat as internal. No legitimate
# client or proxy sends them.
_INTERNAL: Final = frozenset(
    (
        # CGI variables (RFC 3875 section 4.1). `Proxy` becomes HTTP_PROXY, which libraries obey.
        b"auth-password auth-type auth-user document-root document-uri gateway-interface https "
        b"orig-path-info path-info path-translated php-admin-value php-auth-digest php-auth-pw "
        b"php-auth-user php-self php-value proxy query-string redirect-status redirect-url "
        b"remote-addr remote-host remote-ident remote-port request-method request-scheme "
        b"request-uri script-filename script-name script-uri script-url server-addr server-name "
        b"server-port server-protocol server-software "
        # The application's mount path: Daphne, uWSGI, gunicorn, Paste, Werkzeug recipes.
        b"daphne-root-path root-path uwsgi-appid uwsgi-file uwsgi-script x-root-path x-script-name "
        # Overrides of the target or method: IIS, Symfony, Zend, OData, Rack, Next.js.
        b"iis-wasurlrewritten spring.cloud.function.routing-expression unencoded-url "
        b"x-waws-unencoded-url x-http-destinationurl x-http-method x-http-method-override "
        b"x-http-path-override "
        b"x-matched-path x-method-override x-now-route-matches x-original-path x-original-uri "
        b"x-original-url x-override-url x-proxy-url x-request-uri x-rewrite-url "
        # The file that the proxy should send: Rack::Sendfile, nginx, Lighttpd.
        b"x-lighttpd-send-file x-reproxy-url x-sendfile x-sendfile-type "
        # Internal to Next.js (CVE-2025-29927). Browsers do send x-middleware-prefetch.
        b"x-middleware-cache x-middleware-invoke x-middleware-next x-middleware-override-headers "
        b"x-middleware-redirect x-middleware-rewrite x-middleware-set-cookie "
        b"x-middleware-subrequest x-middleware-subrequest-id"
    ).split()
)
_INTERNAL_PREFIXES: Final = (b"neurocache-", b"x-accel-", b"x-invoke-", b"x-middleware-request-")

# Headers that only a proxy in front of this node can legitimately set. The node knows the correct
# values of the following ones, and overwrites them if a trusted proxy sends or relays them.
ADDRESSES: Final = frozenset(
    b"ali-cdn-real-ip cdn-src-ip cf-connecting-ip client-ip do-connecting-ip eo-connecting-ip "
    b"fastly-client-ip fly-client-ip forwarded-for incap-client-ip proxy-client-ip true-client-ip "
    b"wl-proxy-client-ip x-appengine-user-ip x-azure-clientip x-azure-socketip "
    b"x-client-ip x-cluster-client-ip x-forward-for x-forwarder-for x-from-ip x-ip "
    b"x-original-forwarded-for x-originating-ip x-real-ip x-remote-addr x-remote-ip "
    b"x-sucuri-clientip x-true-client-ip x-user-ip".split()
)
SCHEMES: Final = frozenset(
    b"cloudfront-forwarded-proto fly-forwarded-proto x-appservice-proto x-forwarded-protocol "
    b"x-forwarded-scheme x-http-proto x-original-proto x-proto x-protocol x-scheme "
    b"x-url-scheme".split()
)
SWITCHES: Final = frozenset(
    b"fastly-ssl fly-forwarded-ssl front-end-https x-forwarded-ssl x-https x-ssl".split()
)
PORTS: Final = frozenset(b"fly-forwarded-port x-forwarded-port".split())
HOSTS: Final = frozenset(
    b"cdn-host disguised-host was-default-hostname x-forwarded-server x-gateway-host x-host "
    b"x-http-host-override x-original-host x-real-host x-server".split()
)
_WRITTEN: Final = frozenset(
    b"forwarded x-forwarded x-forwarded-for x-forwarded-host x-forwarded-proto".split()
)
_KNOWN: Final = _WRITTEN | ADDRESSES | SCHEMES | SWITCHES | PORTS | HOSTS

# The remaining proxy headers. Vendor-specific ones are assumed not to affect a cacheable response;
# otherwise the site would serve the wrong responses even without an attack.
_OTHER_PROXY_HEADERS: Final = frozenset(
    b"x-client-port x-coming-from x-country-code x-custom-ip-authorization x-nginx-proxy "
    b"x-real-port".split()
)
_VENDOR_PREFIXES: Final = tuple(
    b"cdn-bot cdn-connectionid cdn-ja4 cdn-loopcount cdn-mobiledevice cdn-pullzoneid cdn-request "
    b"cdn-server cf- cloudfront- eo- fly- x-appengine- x-arr- x-azure- x-country-code x-envoy- "
    b"x-fd- x-forward-port x-geo- x-geoip- x-nf- x-nginx-proxy x-real-port x-sigsci- x-sucuri- "
    b"x-vercel-".split()
)
_PROXY_PREFIXES: Final = (*_VENDOR_PREFIXES, b"x-forwarded-", b"x-original-")
_MOUNT_HEADER: Final = re.compile(
    rb"x-(forwarded|original|envoy-original)-"
    rb"(authority|base.*|context.*|host.+|path.*|prefix|root|script.*|ur[il])|x-forward-port"
)

# Headers with the client's authenticated identity. Responses to such requests are never shared.
_IDENTITIES: Final = frozenset(
    b"cf-access-authenticated-user-email cf-access-jwt-assertion remote-email remote-groups "
    b"remote-name remote-user x-auth-user x-authenticated-user x-authenticated-userid "
    b"x-forwarded-access-token x-forwarded-client-cert x-forwarded-email x-forwarded-groups "
    b"x-forwarded-preferred-username x-forwarded-user x-remote-group x-remote-user "
    b"x-arr-clientcert x-client-cert x-webauth-user".split()
)
_IDENTITY_PREFIXES: Final = tuple(
    b"ssl-client- tailscale-user- x-amzn-oidc- x-auth-request- x-authentik- "
    b"x-goog-authenticated-user- x-goog-iap- x-ms-client-principal x-ms-token- x-remote-extra- "
    b"x-ssl-".split()
)

_CREDENTIALS: Final = frozenset(b"authorization cookie forwarded x-forwarded-for".split())

# Headers that common clients send to every URL, and that do not by themselves change the response.
_IGNORED: Final = frozenset(
    (
        # RFC 9110, 9111 and related. An origin that depends on one must list it in Vary.
        b"accept accept-charset accept-datetime accept-encoding accept-language age authorization "
        b"cache-control connection content-length content-type cookie date expect expires from "
        b"host http2-settings if-match if-modified-since if-none-match if-range "
        b"if-unmodified-since keep-alive max-forwards origin pragma priority proxy-authorization "
        b"proxy-connection range referer signature signature-agent signature-input te trailer "
        b"transfer-encoding upgrade user-agent want-content-digest want-digest want-repr-digest "
        # Browsers, including client hints from before the Sec-CH- prefix.
        b"alt-used available-dictionary device-memory dictionary-id dnt downlink dpr ect ping-from "
        b"ping-to purpose rtt save-data service-worker service-worker-navigation-preload ua-cpu "
        b"upgrade-insecure-requests viewport-width width x-client-data x-moz x-purpose x-uidh "
        # Set by this node for TLS early data (RFC 8470 section 5.1).
        b"early-data "
        # Page scripts and Android web views. A header that selects the kind of response (RSC,
        # HX-Request, Turbo-Frame, X-Inertia, X-PJAX) must be in Vary.
        b"x-csrf-token x-csrftoken x-requested-with x-turbo-request-id x-xsrf-token "
        # Crawlers, monitors, media players, downloaders, package managers and API clients.
        b"amp-cache-transform amz-sdk-invocation-id amz-sdk-request cache-store cargo-protocol "
        b"cast-device-capabilities getcontentfeatures.dlna.org icy-metadata ms-cv "
        b"transfermode.dlna.org x-abuse-info x-amz-content-sha256 x-amz-date x-amz-user-agent "
        b"x-client-info x-goog-api-client x-http-attempts x-last-hr x-last-http-status-code "
        b"x-old-uid x-pingdom-id x-playback-session-id x-retry-count "
        # The cache-tests.fyi suite, so that it can test a node with default settings.
        b"other req-num test-id test-name "
        # Proxies in front of this node, and tracing.
        b"b3 baggage cdn-loop connect-time correlation-id newrelic request-id sentry-trace "
        b"traceparent tracestate uber-trace-id via x-amz-cf-id x-amzn-trace-id x-appgw-trace-id "
        b"x-bluecoat-via "
        b"x-client-trace-id x-cloud-trace-context x-correlation-id x-edge-location x-imforwards "
        b"x-ot-span-context x-parent-id x-proxy-id x-queue-start x-request-id x-request-start "
        b"x-requestid x-span-id x-timer x-trace-id x-traceid x-transaction-id x-varnish "
        b"rndr-id total-route-time x-site-deployment-id "
        b"cneonction nncoection"  # `Connection`, as scrambled by load balancers.
    ).split()
)
_IGNORED_PREFIXES: Final = tuple(
    b"akamai- attribution-reporting- cmcd- elastic-apm- fastly- npm- ot-tracer- pacote- sec- "
    b"uberctx- x-akamai- x-b3- x-browser- x-chrome- x-datadog- x-dynatrace x-instana- x-newrelic- "
    b"x-npm- x-nuget-client- x-nuget-protocol- x-nuget-session- x-operamini- x-railway- "
    b"x-ucbrowser-".split()
)
# Headers that are ignored only together with the header that selects the kind of response.
# Legitimate clients never send them alone, and an origin might then return a page fragment.
_COMPANION_OF: Final = {
    **dict.fromkeys(
        b"hx-boosted hx-current-url hx-target hx-trigger hx-trigger-name".split(), b"hx-request"
    ),
    b"next-url": b"rsc",
    b"x-inertia-version": b"x-inertia",
}


def is_internal(name: bytes) -> bool:
    """Whether a request header is internal to gateways or frameworks, and not sent by clients."""
    plain = _plain(name)
    return plain in _INTERNAL or plain.startswith(_INTERNAL_PREFIXES)


def is_proxy_header(name: bytes) -> bool:
    """Whether a request header may only be set by a trusted proxy, such as `X-Forwarded-For`."""
    plain = _plain(name)
    return (
        plain in _KNOWN
        or plain in _OTHER_PROXY_HEADERS
        or plain in _IDENTITIES
        or plain.startswith((*_PROXY_PREFIXES, *_IDENTITY_PREFIXES))
    )


def is_mount_header(name: bytes) -> bool:
    """Whether a header gives the origin the public URL or path prefix at which it is mounted."""
    return _MOUNT_HEADER.fullmatch(_plain(name)) is not None


def identifies_client(name: bytes) -> bool:
    """Whether a request header identifies the client by address, user name or credentials."""
    plain = _plain(name)
    return (
        plain in _CREDENTIALS
        or plain in ADDRESSES
        or plain in _IDENTITIES
        or plain.startswith(_IDENTITY_PREFIXES)
    )


def is_ignored_header(name: bytes) -> bool:
    """Whether a request header is known not to affect the response, which can then be shared.

    This includes proxy headers that this node overwrites, and vendor-specific ones. It excludes
    mount paths such as X-Forwarded-Prefix: many proxies relay the client's value, which would let a
    client control every link in the page.
    """
    plain = name.lower()
    if plain in _IGNORED or plain in _KNOWN or plain.startswith(_IGNORED_PREFIXES):
        return True
    if plain in _IDENTITIES or plain.startswith(_IDENTITY_PREFIXES):
        return False
    return plain.startswith(_VENDOR_PREFIXES)


@lru_cache(maxsize=256)  # Clients of one kind all send the same headers.
def unkeyed_names(names: tuple[bytes, ...], ignored: tuple[bytes, ...] = ()) -> frozenset[bytes]:
    """Return the request header names that might affect the response because they are not ignored.

    Args:
        names: Lowercase names of the request's headers.
        ignored: Additional lowercase names that the operator ignores; `*` matches any characters.
    """
    return frozenset(
        name
        for name in names
        if not (
            is_ignored_header(name) or _COMPANION_OF.get(name) in names or is_listed(name, ignored)
        )
    )


def _plain(name: bytes) -> bytes:
    # CGI-like origins do not distinguish an underscore from a hyphen.
    return name.lower().replace(b"_", b"-")
