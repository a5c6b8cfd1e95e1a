"""Decodes the engine's samples, and compares the responses for the same URL.

A sample has no body, cookie value, query string or client address.
"""

from __future__ import annotations

import hashlib
import re
import secrets
import zlib
from collections import defaultdict
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from neuro.engine.abi_constants import PackedReader
from neuro.engine.http.caching.cache_control import response_directives
from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying.ignored_cookies import parse_cookies
from neuro.native import call_caching_rule
from neuro.telemetry.miss_causes import list_causes

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.native import RequestEvent

Kind = Literal["pages", "assets", ""]
Cause = Literal["private", "set-cookie", "cookie", "no-ttl", "vary", "other", "denied", "missing"]
Comparison = Literal["anonymous", "same", "differs", "unstable", ""]
"""A response equals the one for anonymous clients, equals that for another visitor, differs
depending on the cookies, differs regardless of them, or has no counterpart.
"""

VALUE_BYTES_MAX: Final = 15
"""A longer cookie value can hold 64 random bits in hexadecimal, and thus be a session ID."""
_HASH_KEY: Final = secrets.token_bytes(16)
_PLAIN_PATH: Final = re.compile(rb"(?=/.{0,199}\Z)(/[\w~@-][\w.~@-]*)*/?")
_FILE_ETAG: Final = re.compile(rb'(W/)?"[0-9a-f]{1,16}(-[0-9a-f]{1,16}){1,2}(-gzip|-br)?"')
"""The size and modification time, as nginx and Apache send them for a file."""
_CAUSES: Final[dict[str, Cause]] = {
    "rule": "cookie",
    "cookie-without-freshness": "cookie",
    "no-explicit-freshness": "no-ttl",
    "no-freshness-no-validator": "no-ttl",
    **dict.fromkeys(("vary-miss", "vary-star", "vary-names", "vary-values"), "vary"),
}


class Observation(NamedTuple):
    """The part of a sample that nodes exchange."""

    kind: Kind
    """Empty for a response that only serves as evidence, such as a redirect to a login page."""
    cause: Cause
    details: Sequence[str]
    """The cookies that the response sets, the names in its `Vary`, or a reason code."""
    path: str
    """Empty unless it is safe to use as a pattern."""
    cookies: Sequence[str]
    """Sorted names of the request's session cookies. `?` stands for unusual characters."""
    long_cookies: Sequence[str]
    client: int
    """One of 256 groups of addresses."""
    weight: int
    """The number of responses that this one represents."""
    origin_us: int
    is_file: bool
    is_public: bool
    is_code: bool
    """Whether the response is a stylesheet or a script."""
    comparison: Comparison = ""


class Sample(NamedTuple):
    """An observation with its keyed hashes. A `content` or `baseline` of 0 is unknown."""

    observation: Observation
    variant: bytes
    cookie_values: bytes
    content: int
    baseline: int
    is_baseline_fresh: bool


def classify_type(response: Headers) -> Kind:
    """Return whether a response is a page or an asset, by its `Content-Type`."""
    media_type = response.get(b"content-type") or b""
    if media_type.lower().startswith(b"text/html"):
        return "pages"
    return "assets" if call_caching_rule("is_static_type", media_type) else ""


def decode_sample(event: RequestEvent, payload: bytes, keyed_cookies: Sequence[str]) -> Sample:
    """Decode a message of zig/src/fetch/learning/response_sample.zig."""
    reader = PackedReader(payload)
    weight, origin_us, status, content, baseline, is_fresh = reader.read_integers(6)
    reason, credentials, lines = (reader.read_bytes() for _ in range(3))
    request, response = Headers(event.headers), Headers.from_bytes(lines)
    causes = [each.partition(":") for each in list_causes("", credentials)]
    names = sorted(name for source, _, name in causes if source != "header")
    cookies = [(name.decode("latin-1"), value) for name, value in parse_cookies(request)]
    own = sorted(pair for pair in cookies if pair[0] in names)
    vary = {name.lower() for name in response.list_members(b"vary")}
    selecting = [request.get_all(name) for name in sorted(vary - {b"cookie", b"accept-encoding"})]
    directives, kind = response_directives(response), classify_type(response)
    cause, details = _find_cause(reason.decode(), lines, response, has_cookies=bool(names))
    if b"private" in directives or b"no-store" in directives:
        cause, details = "private", ()
    elif cause == "no-ttl" and (b"no-cache" in directives or b"max-age" in directives):
        details = ("no-cache" if b"no-cache" in directives else "max-age",)
    if status == 304:
        kind = _classify_request(request) if cause in ("cookie", "private") else ""
    elif status != 200:
        kind, content = "", status
        cause = "missing" if status == 404 else "denied"
    if len(names) < len(causes):  # The response may depend on credentials instead of cookies.
        cause, details, content = "other", ("authorization",), 0
    path, media_type = event.target.partition(b"?")[0], response.get(b"content-type") or b""
    is_code = b"/css" in media_type or b"javascript" in media_type
    observation = Observation(
        kind=kind,
        cause=cause,
        details=details,
        path=path.decode() if _PLAIN_PATH.fullmatch(path) else "",
        cookies=tuple(names),
        long_cookies=tuple({name for name, value in own if len(value) > VALUE_BYTES_MAX}),
        client=zlib.crc32(event.client_networks[0]) % 256,
        weight=weight,
        origin_us=origin_us,
        is_file=b"cookie" not in vary and bool(_FILE_ETAG.fullmatch(response.get(b"etag") or b"")),
        # DokuWiki sends `Vary: Cookie` with everything, including its public stylesheets.
        is_public=b"public" in directives and (is_code or b"cookie" not in vary),
        is_code=is_code,
    )
    variant = _hash((event.key, selecting, [pair for pair in cookies if pair[0] in keyed_cookies]))
    return Sample(observation, variant, _hash(own), content, baseline, bool(is_fresh))


def _hash(value: object) -> bytes:
    return hashlib.blake2s(repr(value).encode(), key=_HASH_KEY, digest_size=8).digest()


def _classify_request(request: Headers) -> Kind:
    """Classify a 304, which has no `Content-Type`."""
    accepted = request.get(b"accept") or b""
    if accepted.startswith(b"text/html"):
        return "pages"
    is_asset = request.get(b"sec-fetch-dest") in (b"script", b"font")
    return "assets" if is_asset or accepted.startswith((b"text/css", b"image/")) else ""


def _find_cause(
    reason: str, lines: bytes, response: Headers, *, has_cookies: bool
) -> tuple[Cause, Sequence[str]]:
    cause = _CAUSES.get(reason, "other")
    if b"set-cookie" in response:
        cause = reason = "set-cookie"
    elif has_cookies and (cause == "no-ttl" or reason in ("vary-star", "client-precondition")):
        cause = "cookie"
    if cause in ("set-cookie", "vary"):
        return cause, tuple(each.partition(":")[2] for each in list_causes(reason, b"", lines))
    return cause, (reason,) if cause == "other" else ()


def compare_samples(samples: Iterable[Sample]) -> Iterator[Observation]:
    """Yield the observation of each sample, with the result of its comparison."""
    variants = defaultdict[bytes, list[Sample]](list)
    for sample in samples:
        if sample.content:
            variants[sample.variant].append(sample)
        else:
            yield sample.observation
    for group in variants.values():
        responses = _Responses(group)
        for sample in group:
            yield sample.observation._replace(comparison=responses.compare(sample))


class _Responses:
    """The sampled responses for one variant of a URL."""

    def __init__(self, samples: Sequence[Sample]) -> None:
        self._by_values = defaultdict[bytes, list[int]](list)
        self._by_names = defaultdict["Sequence[str]", set[bytes]](set)
        self._by_content = defaultdict[tuple["Sequence[str]", int], set[bytes]](set)
        for each in samples:
            self._by_values[each.cookie_values].append(each.content)
            self._by_names[each.observation.cookies].add(each.cookie_values)
            self._by_content[each.observation.cookies, each.content].add(each.cookie_values)
        anonymous = [each for each in samples if not each.observation.cookies]
        contents = {each.content for each in anonymous}
        self._has_anonymous = bool(anonymous)
        self._is_unstable = len(contents) == len(anonymous) > 1 or any(
            each.observation.cause == "set-cookie" for each in anonymous
        )
        # Any version counts, so that an edit of the page does not look like an effect of a cookie.
        self._anonymous = contents | {each.baseline for each in samples}

    def compare(self, sample: Sample) -> Comparison:
        names, repeated = sample.observation.cookies, self._by_values[sample.cookie_values]
        if names and sample.content in self._anonymous:
            return "anonymous"
        if names and (self._has_anonymous or (sample.baseline and sample.is_baseline_fresh)):
            return "unstable" if self._is_unstable else "differs"
        if len(self._by_content[names, sample.content]) > 1:
            return "same"
        if len(repeated) > 1 and repeated.count(sample.content) == 1:
            return "unstable"
        if len(self._by_names[names]) > 1:
            return "differs"
        return "same" if not names and len(repeated) > 1 else ""
