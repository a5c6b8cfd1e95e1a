"""Decodes the engine's samples, and compares the responses for the same URL.

A sample has no body, cookie value, query string or client address.
"""

from __future__ import annotations

import hashlib
import re
import secrets
import zlib
from collections import defaultdict
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls
from neuro.config.sites.recipe_detection import GENERAL_RECIPE, suggest_recipe
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.engine.http.caching import response_directives
from neuro.engine.http.headers import Headers
from neuro.engine.http.proxying import parse_cookies
from neuro.features.advice.evidence import Cause, Comparison, Kind, Observation
from neuro.telemetry.miss_causes import list_causes
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from neuro.abi.records import AdviceSample
    from neuro.config.sites.schema import SiteConfig
    from neuro.native import RequestEvent

VALUE_BYTES_MAX: Final = 15
"""A longer cookie value can hold 64 random bits in hexadecimal, and thus be a session ID."""
_HASH_KEY: Final = secrets.token_bytes(16)
_PATH_BYTES_MAX: Final = 200
_CACHING_HEADERS: Final = (
    b"age cache-control cdn-cache-control content-type expires pragma surrogate-control vary"
).split()
_CACHING_HEADER_BYTES_MAX: Final = 512
_PLAIN_PATH: Final = re.compile(rb"(/[\w~@-][\w.~@-]*)*/?")
_FILE_ETAG: Final = re.compile(rb'(W/)?"[0-9a-f]{1,16}(-[0-9a-f]{1,16}){1,2}(-gzip|-br)?"')
"""The size and modification time, as nginx and Apache send them for a file."""
_POSITIVE_TTL: Final = re.compile(rb"(max-age|s-maxage)=0*[1-9]", re.IGNORECASE)
_CAUSES: Final[dict[str, Cause]] = {
    "rule": "cookie",
    "cookie-without-freshness": "cookie",
    "no-explicit-freshness": "no-ttl",
    "no-freshness-no-validator": "no-ttl",
    **dict.fromkeys(("vary-miss", "vary-star", "vary-names", "vary-values"), "vary"),
}


class Content(NamedTuple):
    """The identity of a response. Only the body of a 200 has a hash."""

    status: int
    body_hash: int


class Sample(NamedTuple):
    """An observation with its keyed hashes, which never leave the node."""

    observation: Observation
    variant: bytes
    cookie_values: bytes
    content: Content | None
    """None if the response cannot be compared."""
    baseline: Content | None
    """The cached response for anonymous clients, if there is one."""
    baseline_born_s: int
    url: bytes
    """The cache key, if it has nothing but the host and a path that is safe to show."""
    suggested_recipe: str = ""
    """For a response without a TTL: the recipe to try, with the header lines that decide it."""
    caching_headers: bytes = b""


def classify_type(response: Headers) -> Kind:
    """Return whether a response is a page or an asset, by its `Content-Type`."""
    media_type = response.get(b"content-type") or b""
    if media_type.lower().startswith(b"text/html"):
        return "pages"
    return "assets" if calls.is_static_type(media_type) else ""


def is_private(response: Headers) -> bool:
    """Whether the origin forbids sharing a response."""
    directives = response_directives(response)
    return b"private" in directives or b"no-store" in directives


def interpret_sample(
    event: RequestEvent, sampled: AdviceSample, site: SiteConfig, excluded_urls: tuple[str, ...]
) -> Sample:
    """Interpret a message of zig/src/fetch/learning/response_sample.zig."""
    request, response = Headers(event.headers), Headers.from_bytes(sampled.header_lines)

    credentials = [cause.partition(":") for cause in list_causes("", sampled.credentials)]
    names = sorted(name for source, _, name in credentials if source != "header")
    cookies = [(name.decode("latin-1"), value) for name, value in parse_cookies(request)]
    session = sorted((name, value) for name, value in cookies if name in names)
    keyed = [(name, value) for name, value in cookies if name in site.key.cookies]
    vary = {name.lower() for name in response.list_members(b"vary")}
    selecting = [request.get_all(name) for name in sorted(vary - {b"cookie", b"accept-encoding"})]

    kind = classify_type(response)
    content = Content(sampled.status, sampled.body_hash) if sampled.body_hash else None
    cause, details = _find_cause(
        sampled.reason.decode(), sampled.header_lines, response, has_cookies=bool(names)
    )
    if sampled.status == 304:
        kind = _classify_request(request) if cause in ("cookie", "private") else ""
    elif sampled.status != 200:
        kind, content = "", Content(sampled.status, 0)
        cause = "missing" if sampled.status == 404 else "denied"
    if len(names) < len(credentials):  # The response may depend on a header instead of cookies.
        cause, details, content = "other", ("authorization",), None

    path, directory = _find_safe_path(event, excluded_urls)
    media_type, etag = response.get(b"content-type") or b"", response.get(b"etag") or b""
    is_code = b"/css" in media_type or b"javascript" in media_type
    observation = Observation(
        kind=kind,
        cause=cause,
        details=details,
        path=path,
        directory=directory,
        cookies=tuple(names),
        long_cookies=tuple({name for name, value in session if len(value) > VALUE_BYTES_MAX}),
        client=zlib.crc32(event.client_networks[0]) % 256,
        weight=sampled.weight,
        origin_us=sampled.first_byte_us,
        has_ttl=_has_ttl(response, site, path or directory),
        has_file_etag=b"cookie" not in vary and bool(_FILE_ETAG.fullmatch(etag)),
        # Some applications send `Vary: Cookie` with everything, including public stylesheets.
        is_public=b"public" in response_directives(response) and (is_code or b"cookie" not in vary),
        is_code=is_code,
    )
    variant = _hash((event.key, selecting, keyed))
    baseline = Content(200, sampled.baseline_hash) if sampled.baseline_hash else None
    trial = _prepare_trial(response) if kind and cause == "no-ttl" else ("", b"")
    url = event.key if path and split_key(event.key).target == path.encode() else b""
    return Sample(
        observation,
        variant,
        _hash(session),
        content,
        baseline,
        sampled.baseline_born_s,
        url,
        *trial,
    )


def _prepare_trial(response: Headers) -> tuple[str, bytes]:
    kept = (b"%b: %b\r\n" % line for line in response if line[0].lower() in _CACHING_HEADERS)
    if len(lines := b"".join(kept)) > _CACHING_HEADER_BYTES_MAX:
        return "", b""
    return suggest_recipe(200, response) or GENERAL_RECIPE, lines


def _find_safe_path(event: RequestEvent, excluded_urls: tuple[str, ...]) -> tuple[str, str]:
    """Return `Observation.path` and `Observation.directory`."""

    def is_safe(path: bytes) -> bool:
        if len(path) > _PATH_BYTES_MAX or not _PLAIN_PATH.fullmatch(path):
            return False
        return not find_secret(b"http://" + event.authority.lower() + path, excluded_urls)

    path = event.target.partition(b"?")[0]
    directory = path[:_PATH_BYTES_MAX].rpartition(b"/")[0]
    if is_safe(path):
        return path.decode(), f"{directory.decode()}/"
    while directory and not is_safe(directory + b"/"):
        directory = directory.rpartition(b"/")[0]
    return "", f"{directory.decode()}/"


def _has_ttl(response: Headers, site: SiteConfig, path: str) -> bool:
    if any(fnmatchcase(path, pattern) for rule in site.ttl for pattern in rule.path):
        return True
    return bool(_POSITIVE_TTL.search(b",".join(response.get_all(b"cache-control"))))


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
) -> tuple[Cause, tuple[str, ...]]:
    if is_private(response):
        return "private", ()
    cause = _CAUSES.get(reason, "other")
    if b"set-cookie" in response:
        cause = reason = "set-cookie"
    elif has_cookies and (cause == "no-ttl" or reason in ("vary-star", "client-precondition")):
        cause = "cookie"
    if cause in ("set-cookie", "vary"):
        return cause, tuple(item.partition(":")[2] for item in list_causes(reason, b"", lines))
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
            yield replace(sample.observation, comparison=responses.compare(sample))


class _Responses:
    """The sampled responses for one variant of a URL."""

    def __init__(self, samples: Sequence[Sample]) -> None:
        self._contents_by_values = defaultdict[bytes, list[Content | None]](list)
        self._values_by_names = defaultdict[tuple[str, ...], set[bytes]](set)
        self._values_by_content = defaultdict[tuple[object, ...], set[bytes]](set)
        self._baseline_times = defaultdict[tuple[object, ...], set[int]](set)
        for sample in samples:
            names = sample.observation.cookies
            self._contents_by_values[sample.cookie_values].append(sample.content)
            self._values_by_names[names].add(sample.cookie_values)
            self._values_by_content[names, sample.content].add(sample.cookie_values)
            self._baseline_times[sample.content, sample.baseline].add(sample.baseline_born_s)
        anonymous = [sample for sample in samples if not sample.observation.cookies]
        contents = {sample.content for sample in anonymous}
        self._has_anonymous_sample = bool(anonymous)
        self._is_anonymous_unstable = len(contents) == len(anonymous) > 1 or any(
            sample.observation.cause == "set-cookie" for sample in anonymous
        )
        # Any version counts, so that an edit of the page does not look like an effect of a cookie.
        self._anonymous_contents = contents | {sample.baseline for sample in samples}

    def compare(self, sample: Sample) -> Comparison:
        """Compare a response with the most informative counterpart that it has."""
        names = sample.observation.cookies
        # The response without cookies is the one that a rule would serve.
        if names and sample.content in self._anonymous_contents:
            return "anonymous"
        if names and self._has_anonymous_sample:
            return "unstable" if self._is_anonymous_unstable else "differs"
        # If equal requests never got this content again, the cookies are not the cause.
        repeats = self._contents_by_values[sample.cookie_values]
        is_shared = len(self._values_by_content[names, sample.content]) > 1
        if not is_shared and len(repeats) > 1 and repeats.count(sample.content) == 1:
            return "unstable"
        # An edit explains a mismatch with the cache, unless the mismatch outlasts a new fetch.
        if sample.baseline:
            was_refetched = len(self._baseline_times[sample.content, sample.baseline]) > 1
            return "differs" if was_refetched else "inconclusive"
        # Only requests with the same cookie names remain.
        if len(self._values_by_names[names]) > 1:
            return "same" if is_shared else "differs"
        return "repeated" if len(repeats) > 1 else ""
