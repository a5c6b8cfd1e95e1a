"""The permitted differences: one function for each section of "What NeuroCache changes".

A function is named after its section in docs/reference/what-neurocache-changes.md, and returns
whether that section describes a difference. Any other difference fails the test.
"""

from __future__ import annotations

import re

from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS, CHECK_ADDRESS
from tests.applications.differential.comparison import Difference, Exchange
from tests.applications.differential.messages import Received, Response
from tests.applications.differential.resources import TEXT_TYPES
from tests.applications.differential.site_model import Site, split_target

REDUCED_AGENT = "Mozilla/5.0 (compatible; cache)"
_CLIENT_HEADERS = frozenset(("authorization", "sec-fetch-dest", "sec-fetch-mode"))
_CONNECTION_HEADERS = ("connection", "expect", "keep-alive", "transfer-encoding")
_BODY_HEADERS = ("accept-ranges", "content-encoding", "content-length", "content-type")
_CACHE_CONDITIONS = ("if-modified-since", "if-none-match", "if-range", "range")
_FEATURE_HEADERS = {
    "names": "x-cache",
    "origin_host": "host",
    "no_pass_host": "host",
    "key_headers": "x-device-class",
    "purge_tags": "x-tags",
    "images": "accept|neurocache-image",
}
"""A pattern for the headers that a feature exists to change."""
_FEATURE_VARY = {
    "x-tenant": "key_headers",
    "user-agent": "key_headers",
    "origin": "cors",
    "accept": "images",
}


def connection_headers(difference: Difference, exchange: Exchange) -> bool:
    if difference[:2] == ("response header", "content-length"):
        # libcurl has checked the length of a body. That of a HEAD response must be the origin's.
        is_encoded = exchange.complete.coding or exchange.proxied.response.coding
        return exchange.proxied.request.method != "HEAD" or bool(is_encoded)
    if difference.name == "content-length" and not exchange.proxied.request.has_length:
        return exchange.proxied.request.body == b"" or difference.direct is None
    return difference.name in _CONNECTION_HEADERS


def proxy_headers(difference: Difference, exchange: Exchange) -> bool:
    if difference.kind == "request header":
        is_removed = difference.name in ("via", "x-real-ip") and difference.proxied is None
        return is_removed or difference.name in ("cdn-loop", "surrogate-capability")
    return difference.name in ("age", "alt-svc", "cache-status", "date", "surrogate-key", "via")


def cached_responses(difference: Difference, exchange: Exchange) -> bool:
    match difference:
        case ("interim responses", _, list(direct), proxied) if _may_have_proxy(exchange):
            if proxied == [each for each in direct if each[0] != 103]:
                return True
    if not exchange.proxied.request.is_read:
        return False
    match difference:
        case ("request count", *_) | ("background request", _, _, "GET"):
            return True
        case ("method", _, "HEAD", "GET"):
            return True
        case ("request header", "cache-control", direct, str(proxied)):
            # The directive is a second header, which origins append with or without a space.
            lines = [*map(str, filter(None, [direct])), "neurocache-refresh"]
            return "shield" in exchange.site.table and proxied in (
                ", ".join(lines),
                ",".join(lines),
            )
        case ("request header", name, *_):
            return name in _CACHE_CONDITIONS
        case ("interim responses", _, list(direct), proxied):
            count, status = len(exchange.proxied.received), _get_cache_status(exchange)
            is_shared = not count or re.search("hit|collapsed|peer|slice", status)
            return any(proxied == direct * n for n in range(0 if is_shared else 1, count + 1))
        case ("response header", "etag", None, _):
            return exchange.proxied.request.method == "HEAD"  # Django has an ETag only for GET.
    return False


def is_permitted_check(received: Received) -> bool:
    """Whether "Cached responses" describes a request that no client has sent, such as a probe.

    That section also permits `stale-checked` and `file-removed`, which need no rule: a purge or
    a write follows each change in this test, and no page may be outdated after those.
    """
    address = received.headers.get("x-forwarded-for", CHECK_ADDRESS)
    is_anonymous = CHECK_ADDRESS in address or ANONYMOUS_ADDRESS in address
    return received.method == "GET" and is_anonymous and "cookie" not in received.headers


def is_reduced_request(received: Received) -> bool:
    """Whether a request has at most what "Site settings" lets a reduced request keep."""
    cookies = received.headers.get("cookie", "")
    return (
        received.method == "GET"
        and _CLIENT_HEADERS.isdisjoint(received.headers)
        and bool(re.fullmatch(r"(https?://[^/]+/)?", received.headers.get("referer", "")))
        and not re.search("_ga=|_fbp=", cookies)
    )


def _may_have_proxy(exchange: Exchange) -> bool:
    headers = exchange.proxied.request.headers
    return (
        "shield" in exchange.site.table
        or not {"sec-fetch-dest", "via", "x-forwarded-for", "x-real-ip"}.isdisjoint(headers)
        or headers.get("accept", "").startswith("text/html")
    )


def compression(difference: Difference, exchange: Exchange) -> bool:
    expected, response = exchange.complete, exchange.proxied.response
    match difference:
        case ("request header", "accept-encoding", _, offer):
            offered = (item for item in str(offer or "").split(",") if not item.endswith("q=0"))
            codings = {item.partition(";")[0].strip() for item in offered} - {"", "identity"}
            return all(map(exchange.proxied.request.accepts, codings))
        case ("vary", "accept-encoding", False, True):
            return True
        case ("response header", "content-encoding", *_):
            return not response.coding or exchange.proxied.request.accepts(response.coding)
        case ("request header", "if-match", str(direct), str(proxied)):
            return _strip_coding(direct) == _strip_coding(proxied) and "+nc" not in proxied
        case ("response header", "etag", str(direct), str(proxied)):
            if _is_decoded(exchange.site, response) and _may_get_decoded_page(exchange):
                return _strip_coding(direct) == _strip_coding(proxied)
            may_be_encoded = expected.coding or response.coding or response.status == 304
            return bool(may_be_encoded) and _strip_coding(direct) == _strip_coding(proxied)
        case ("response header", "accept-ranges", _, None):
            is_plain_without_tag = not response.coding and "etag" not in response.headers
            if _is_decoded(exchange.site, response) or is_plain_without_tag:
                return _may_get_decoded_page(exchange)
            return bool(response.coding)
    return False


def conditional_requests(difference: Difference, exchange: Exchange) -> bool:
    request, response = exchange.proxied.request, exchange.proxied.response
    match difference:
        case ("status", _, _, 304):
            conditions = request.headers.keys() & {"if-none-match", "if-modified-since"}
            return bool(conditions) and exchange.has_current_copy
        case ("status", _, 304, 200 | 206 | 416):
            if "if-none-match" not in request.headers:
                return "fwd=" in _get_cache_status(exchange)
            copy = exchange.proxied.copy
            was_decoded, is_decoded = (_is_decoded(exchange.site, r) for r in (copy, response))
            return copy.coding != response.coding or was_decoded != is_decoded
        case ("status", _, 412, 200 | 206 | 416):
            # A weak tag never satisfies If-Match, but the node's client may hold a strong one.
            is_weak = exchange.direct.request.headers.get("if-match", "").startswith("W/")
            return is_weak and exchange.has_current_copy
        case ("status", _, _, 412):
            if _is_decoded(exchange.site, exchange.proxied.copy) and "if-match" in request.headers:
                return True  # The client holds a weak tag.
            # The reverse: the origin compressed for the node only, and weakened its own tag.
            tag = request.headers.get("if-match", "")
            is_origin_tag = tag == exchange.complete.headers.get("etag") or "via" in request.headers
            return tag.startswith("W/") and is_origin_tag
        case ("response header", name, _, None) if response.status == 304:
            is_omitted_by_origin = name not in exchange.direct.response.headers
            return is_omitted_by_origin or name in _BODY_HEADERS
        case ("vary", name, True, False) if response.status == 304:
            return name not in exchange.direct.response.vary
    return False


def ranges(difference: Difference, exchange: Exchange) -> bool:
    request, response = exchange.proxied.request, exchange.proxied.response
    if difference == ("response header", "accept-ranges", None, "bytes"):
        return not response.coding
    if "range" not in request.headers:
        return False
    match difference, response.status:
        case ("status", _, 206 | 416, _), 200:
            is_ignorable = request.method == "HEAD" or not exchange.complete.body
            return is_ignorable or _may_resume_compressed_copy(exchange)
        case ("status", _, 200, _) | ("body", *_) | (_, "content-range", *_), 206 | 416:
            return _is_correct_range(exchange)
        case (_, "content-type", _, str(value)), 206:
            return value.startswith("multipart/byteranges")
        case (_, "accept-ranges", _, None), 206:
            return exchange.complete.status == 200  # nginx omits this header from its own 206.
        case ("transferred bytes", *_), _:
            return not response.coding
        case ("response header", name, _, None), 416:
            return not name.startswith("access-control-")
    return False


def site_settings(difference: Difference, exchange: Exchange) -> bool:
    site, request = exchange.site, exchange.proxied.request
    if site.uses_bucket(request) and _is_hidden_by_bucket(difference, exchange):
        return True
    match difference:
        case ("target", _, str(direct), str(proxied)):
            return site.may_reduce(direct, proxied)
        case ("request header", "cookie", str(direct), proxied):
            is_filtered = site.remove_ignored_cookies(direct) == (proxied or "")
            return is_filtered and _may_be_reduced(exchange)
        case ("request header", name, _, None) if _may_be_reduced(exchange):
            return name not in ("accept", "authorization", "origin", "x-tenant")
        case ("vary", "origin", False, True) if site.may_share_by_rule:
            return True
        case ("response header", "location", str(direct), str(proxied)):
            (path, wanted), (proxied_path, got) = split_target(direct), split_target(proxied)
            return "key" in site.table and (path, sorted(wanted)) == (proxied_path, sorted(got))
        case ("request count", _, _, 2 | 3):
            is_idempotent = request.method not in ("POST", "PATCH")
            return "retries" in site.names and exchange.complete.status == 500 and is_idempotent
        case ("response header", "cache-control", direct, str(proxied)):
            rules = site.select("response_headers", request)
            values = [str(direct or "")]
            if not re.search("private|no-store", values[0]):
                values += filter(None, (rule["set"].get("Cache-Control") for rule in rules))
            removal = difference._replace(proxied=None)
            if any(rule(removal, exchange) for rule in PERMITTED):
                values.append("")  # As in a 416.
            is_protected = site.select("forward_auth", request)
            return proxied in (map(_make_private, values) if is_protected else values[1:])
        case ("status", _, 304, 200 | 206 | 416):
            is_image = "images" in site.names and ".png" in request.target
            return is_image and "text/html" in request.headers["accept"]
        case ("response header", "set-cookie", str(direct), None):
            status = _get_cache_status(exchange)
            if not re.search("hit|stored|collapsed|peer|fwd=stale", status):
                return False
            is_own = bool(exchange.proxied.received) and "stored" in status and "peer" not in status
            return "strip_cookies" in site.names or (direct.startswith("_fbp=") and not is_own)
        case ("vary", "cookie", False, True):
            return bool(site.get("key", "cookies"))
        case ("vary", name, False, True):
            keyed = map(str.lower, site.table.get("key", {}).get("headers", ()))
            return name in keyed or _FEATURE_VARY.get(name) in site.names
    patterns = (_FEATURE_HEADERS[name] for name in site.names if name in _FEATURE_HEADERS)
    return any(re.fullmatch(pattern, difference.name) for pattern in patterns)


PERMITTED = (
    connection_headers,
    proxy_headers,
    cached_responses,
    compression,
    conditional_requests,
    ranges,
    site_settings,
)


def _get_cache_status(exchange: Exchange) -> str:
    return exchange.proxied.response.headers.get("cache-status", "")


def _may_be_reduced(exchange: Exchange) -> bool:
    """Whether the origin may have received a reduced request, instead of or besides the client's."""
    proxied = exchange.proxied
    is_shared = re.search("hit|stored|collapsed|peer|fwd=stale", _get_cache_status(exchange))
    is_second = len(proxied.received) > 1 or proxied.response.status >= 500
    return (
        proxied.request.is_read and exchange.site.may_share_by_rule and bool(is_shared or is_second)
    )


def _make_private(cache_control: str) -> str:
    kept = (d for d in cache_control.split(", ") if not re.match("$|public|private|s-maxage", d))
    return ", ".join(["private", *kept])


def _strip_coding(entity_tag: str) -> str:
    return re.sub(r'^W/|(-br|-deflate|-gzip)?(\+nc)?(?="$)', "", entity_tag)


def _is_checked_page_hit(site: Site, response: Response) -> bool:
    """Whether a response is a hit for a text on a site with checks, which cover not only HTML."""
    is_text = response.headers.get("content-type") in TEXT_TYPES.values()
    is_hit = "; hit" in response.headers.get("cache-status", "")
    return "checks" in site.table and is_text and is_hit


def _is_decoded(site: Site, response: Response) -> bool:
    """Whether a checked page is uncompressed, with a weak `ETag` and without `Accept-Ranges`."""
    if response.coding or "accept-ranges" in response.headers:
        return False
    is_weak = response.headers.get("etag", "").startswith("W/")
    return is_weak and _is_checked_page_hit(site, response)


def _may_get_decoded_page(exchange: Exchange) -> bool:
    """Whether a complete checked page is a hit for a client that accepts no compression."""
    request = exchange.proxied.request
    if any(map(request.accepts, ("br", "gzip", "zstd"))) or "range" in request.headers:
        return False
    return _is_checked_page_hit(exchange.site, exchange.proxied.response)


def _is_hidden_by_bucket(difference: Difference, exchange: Exchange) -> bool:
    if difference.kind == "status":
        if "//" in exchange.proxied.request.target:
            return difference.proxied == 404
        return difference[2:] == (416, 200) and "if-range" in exchange.proxied.request.headers
    is_removed = difference.kind == "response header" and difference.proxied is None
    if exchange.complete.status >= 400:
        return is_removed or difference.kind == "body" or difference.name == "content-length"
    return is_removed and difference.name == "server"


def _may_resume_compressed_copy(exchange: Exchange) -> bool:
    headers = exchange.proxied.request.headers
    if headers.get("if-range", "").endswith("GMT"):
        is_text = exchange.complete.headers["content-type"] in TEXT_TYPES.values()
        is_multipart = "," in headers["range"]  # Its headers do not show the media type.
        may_be_compressed = is_text or is_multipart or "accept-encoding" in exchange.complete.vary
        return may_be_compressed and headers.get("accept-encoding", "identity") != "identity"
    copy = exchange.proxied.copy
    return "if-range" in headers and (bool(copy.coding) or _is_decoded(exchange.site, copy))


def _is_correct_range(exchange: Exchange) -> bool:
    """Whether the node sent the requested bytes of the origin's content (RFC 9110 section 14)."""
    headers, response = exchange.proxied.request.headers, exchange.proxied.response
    if exchange.complete.status == response.status:
        return response.status == 416 or response.list_ranges() == exchange.complete.list_ranges()
    if "if-range" in headers and not exchange.has_current_copy:
        return False
    content = exchange.complete.body
    offsets = range(len(content))
    spans = [
        offsets[int(first) : int(last) + 1 if last else None] if first else offsets[-int(last) :]
        for first, last in re.findall(r"(\d*)-(\d*)", headers["range"])
    ]
    parts = [
        (f"bytes {s[0]}-{s[-1]}/{len(content)}", content[s.start : s.stop]) for s in spans if s
    ]
    return response.list_ranges() == parts if parts else response.status == 416
