"""What the name of a request field says: who may send it, and whether others may have the answer.

Owns the tables that forwarding and storing both ask. Never looks at a value.

Whatever reaches an origin can shape its answer, and most of it is not in the cache key. A list of
dangerous names is never complete, so the harmless ones are listed: the answer to a request with any
other field is for its own client, unless the origin names that field in Vary or the site makes it a
part of the key. An origin that chooses by a harmless one (User-Agent) has to say so in Vary, as
before every cache (RFC 9111 section 4.1). Some have values that get another answer (implicit_vary.py), and
cookies have a table of their own (ignored_cookies.py).
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from neuro.http.proxying.name_patterns import is_listed

# Of a gateway's inside, where a server that maps fields to variables (CGI, WSGI, Rack, FastCGI) or
# a framework that talks to itself takes them for its own: no client and no proxy sends them.
_INTERNAL: Final = frozenset(
    (
        # CGI variables (RFC 3875 section 4.1); `Proxy` becomes HTTP_PROXY, which libraries obey
        b"auth-password auth-type auth-user document-root document-uri gateway-interface https "
        b"orig-path-info path-info path-translated php-admin-value php-auth-digest php-auth-pw "
        b"php-auth-user php-self php-value proxy query-string redirect-status redirect-url "
        b"remote-addr remote-host remote-ident remote-port request-method request-scheme "
        b"request-uri script-filename script-name script-uri script-url server-addr server-name "
        b"server-port server-protocol server-software "
        # where an application is mounted: Daphne, uWSGI, gunicorn, Paste, Werkzeug's recipes
        b"daphne-root-path root-path uwsgi-appid uwsgi-file uwsgi-script x-root-path x-script-name "
        # another target or method than what was looked up: IIS, Symfony, Zend, OData, Rack, Next.js
        b"iis-wasurlrewritten spring.cloud.function.routing-expression unencoded-url "
        b"x-waws-unencoded-url x-http-destinationurl x-http-method x-http-method-override "
        b"x-http-path-override "
        b"x-matched-path x-method-override x-now-route-matches x-original-path x-original-uri "
        b"x-original-url x-override-url x-proxy-url x-request-uri x-rewrite-url "
        # which file the proxy is to send: Rack::Sendfile, nginx, Lighttpd
        b"x-lighttpd-send-file x-reproxy-url x-sendfile x-sendfile-type "
        # Next.js to itself (CVE-2025-29927); browsers do send x-middleware-prefetch
        b"x-middleware-cache x-middleware-invoke x-middleware-next x-middleware-override-headers "
        b"x-middleware-redirect x-middleware-rewrite x-middleware-set-cookie "
        b"x-middleware-subrequest x-middleware-subrequest-id"
    ).split()
)
_INTERNAL_PREFIXES: Final = (b"neurocache-", b"x-accel-", b"x-invoke-", b"x-middleware-request-")

# What only a proxy in front of this node can know. Of these this node knows the truth: where a
# trusted proxy sends one, or hands on a client's own, the origin gets the truth in it.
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

# The rest of it. What one kind of proxy alone writes is read where that proxy stands, and no page
# depends on it, or the pages of that site would be mixed up without any attack.
_CLAIMS: Final = frozenset(
    b"x-client-port x-coming-from x-country-code x-custom-ip-authorization x-nginx-proxy "
    b"x-real-port".split()
)
_OF_ONE_PROXY: Final = tuple(
    b"cdn-bot cdn-connectionid cdn-ja4 cdn-loopcount cdn-mobiledevice cdn-pullzoneid cdn-request "
    b"cdn-server cf- cloudfront- eo- fly- x-appengine- x-arr- x-azure- x-country-code x-envoy- "
    b"x-fd- x-forward-port x-geo- x-geoip- x-nf- x-nginx-proxy x-real-port x-sigsci- x-sucuri- "
    b"x-vercel-".split()
)
_CLAIM_PREFIXES: Final = (*_OF_ONE_PROXY, b"x-forwarded-", b"x-original-")
_URL_CLAIM: Final = re.compile(
    rb"x-(forwarded|original|envoy-original)-"
    rb"(authority|base.*|context.*|host.+|path.*|prefix|root|script.*|ur[il])|x-forward-port"
)

# As whom the client has been authenticated: such an answer is never for others.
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

# Sent to every URL by some client in use, and by itself no reason for another answer.
_HARMLESS: Final = frozenset(
    (
        # RFC 9110, 9111 and their kin; left to Vary where an origin chooses by them
        b"accept accept-charset accept-datetime accept-encoding accept-language age authorization "
        b"cache-control connection content-length content-type cookie date expect expires from "
        b"host http2-settings if-match if-modified-since if-none-match if-range "
        b"if-unmodified-since keep-alive max-forwards origin pragma priority proxy-authorization "
        b"proxy-connection range referer signature signature-agent signature-input te trailer "
        b"transfer-encoding upgrade user-agent want-content-digest want-digest want-repr-digest "
        # browsers, and what their hints were called before Sec-CH-
        b"alt-used available-dictionary device-memory dictionary-id dnt downlink dpr ect ping-from "
        b"ping-to purpose rtt save-data service-worker service-worker-navigation-preload ua-cpu "
        b"upgrade-insecure-requests viewport-width width x-client-data x-moz x-purpose x-uidh "
        # what comes before the handshake has ended, by this node's own word (RFC 8470 section 5.1)
        b"early-data "
        # their pages' scripts, and Android's web views; the field that says which kind of answer
        # is wanted (RSC, HX-Request, Turbo-Frame, X-Inertia, X-PJAX) has to be in Vary
        b"x-csrf-token x-csrftoken x-requested-with x-turbo-request-id x-xsrf-token "
        # crawlers, monitors, players, downloaders, package managers, clients of APIs
        b"amp-cache-transform amz-sdk-invocation-id amz-sdk-request cache-store cargo-protocol "
        b"cast-device-capabilities getcontentfeatures.dlna.org icy-metadata ms-cv "
        b"transfermode.dlna.org x-abuse-info x-amz-content-sha256 x-amz-date x-amz-user-agent "
        b"x-client-info x-goog-api-client x-http-attempts x-last-hr x-last-http-status-code "
        b"x-old-uid x-pingdom-id x-playback-session-id x-retry-count "
        # the public suite of cache-tests.fyi, so that it judges a node as it stands
        b"other req-num test-id test-name "
        # proxies in front of this node, and tracing
        b"b3 baggage cdn-loop connect-time correlation-id newrelic request-id sentry-trace "
        b"traceparent tracestate uber-trace-id via x-amz-cf-id x-amzn-trace-id x-appgw-trace-id "
        b"x-bluecoat-via "
        b"x-client-trace-id x-cloud-trace-context x-correlation-id x-edge-location x-imforwards "
        b"x-ot-span-context x-parent-id x-proxy-id x-queue-start x-request-id x-request-start "
        b"x-requestid x-span-id x-timer x-trace-id x-traceid x-transaction-id x-varnish "
        b"rndr-id total-route-time x-site-deployment-id "
        b"cneonction nncoection"  # `Connection`, as load balancers strike it out
    ).split()
)
_HARMLESS_PREFIXES: Final = tuple(
    b"akamai- attribution-reporting- cmcd- elastic-apm- fastly- npm- ot-tracer- pacote- sec- "
    b"uberctx- x-akamai- x-b3- x-browser- x-chrome- x-datadog- x-dynatrace x-instana- x-newrelic- "
    b"x-npm- x-nuget-client- x-nuget-protocol- x-nuget-session- x-operamini- x-railway- "
    b"x-ucbrowser-".split()
)
# Sent by pages' scripts beside the field that says which kind of answer is wanted. Nobody who means
# well sends them without it, and an origin may give a part of a page for one of them alone.
_BESIDE: Final = {
    **dict.fromkeys(
        b"hx-boosted hx-current-url hx-target hx-trigger hx-trigger-name".split(), b"hx-request"
    ),
    b"next-url": b"rsc",
    b"x-inertia-version": b"x-inertia",
}


def is_internal(name: bytes) -> bool:
    """Whether nobody sends a field of this name to this node who means well."""
    plain = _plain(name)
    return plain in _INTERNAL or plain.startswith(_INTERNAL_PREFIXES)


def is_claim(name: bytes) -> bool:
    """Whether a field states what only a proxy in front of this node can know."""
    plain = _plain(name)
    return (
        plain in _KNOWN
        or plain in _CLAIMS
        or plain in _IDENTITIES
        or plain.startswith((*_CLAIM_PREFIXES, *_IDENTITY_PREFIXES))
    )


def is_url_claim(name: bytes) -> bool:
    """Whether a header tells the origin under which public URL or path prefix it is mounted."""
    return _URL_CLAIM.fullmatch(_plain(name)) is not None


def names_client(name: bytes) -> bool:
    """Whether a field says who the client is: an address, a name, or what proves one."""
    plain = _plain(name)
    return (
        plain in _CREDENTIALS
        or plain in ADDRESSES
        or plain in _IDENTITIES
        or plain.startswith(_IDENTITY_PREFIXES)
    )


def is_harmless(name: bytes) -> bool:
    """Whether a field that reached the origin is no reason to keep the answer from others.

    Of what a trusted proxy says, that is what this node knows better, and what only that kind of
    proxy writes. Not where an application is mounted (X-Forwarded-Prefix): many proxies hand on a
    client's own, and all links of the page would be the client's.
    """
    plain = name.lower()
    if plain in _HARMLESS or plain in _KNOWN or plain.startswith(_HARMLESS_PREFIXES):
        return True
    if plain in _IDENTITIES or plain.startswith(_IDENTITY_PREFIXES):
        return False
    return plain.startswith(_OF_ONE_PROXY)


@lru_cache(maxsize=256)  # clients of one kind all send the same fields
def unkeyed_names(names: tuple[bytes, ...], harmless: tuple[bytes, ...] = ()) -> frozenset[bytes]:
    """The lower-case names that neither this table nor the operator calls harmless.

    Args:
        names: lower-case names of a request's fields.
        harmless: the operator's, in lower case; `*` matches any characters.
    """
    return frozenset(
        name
        for name in names
        if not (is_harmless(name) or _BESIDE.get(name) in names or is_listed(name, harmless))
    )


def _plain(name: bytes) -> bytes:
    # CGI-like origins cannot tell an underscore from a hyphen.
    return name.lower().replace(b"_", b"-")
