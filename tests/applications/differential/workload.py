"""Generates the requests for one URL. Each aspect of a request is chosen independently."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

from tests.applications.differential import resources
from tests.applications.differential.messages import Headers, Request, Response
from tests.applications.differential.resources import POLICIES, Resource
from tests.applications.differential.site_model import Site

LONG_VALUE = "v" * 3_000
_NAMES = (
    "page",
    "page",
    "caf%C3%A9",
    "a%20b",
    "a+b",
    "v1.2",
    "~a,b=c@d",
    "100%25",
    "a;v=1",
    "a%2Fb",
    "a//b",
)
_QUERIES = ("", "", "", "?page=2", "?q=a+b%26c&page=1", "?utm_source=mail&q=", "?debug&b=2&a=1&b=1")
_ENCODINGS = (
    *["gzip, deflate, br, zstd"] * 4,
    *("gzip, deflate, br", "gzip, deflate", "br", "br;q=0, gzip;q=0.5"),
    *("gzip", "identity", None, None) * 2,
)
_COOKIES = (
    *[None] * 6,
    *("_ga=GA1.1.7", "_ga=GA1.1.8; _fbp=fb.1.2", 'theme="dark blue"; empty='),
    *(f"_ga=GA1.1.9; session={user}" for user in resources.USERS),
)
_OTHER_HEADERS = (
    ("accept", "application/json"),
    ("authorization", "Bearer token"),
    ("cache-control", "no-cache"),
    ("cache-control", "no-transform"),
    ("origin", "https://app.test"),
    ("referer", "https://search.test/?q=caf%C3%A9"),
    ("sec-fetch-site", "cross-site"),
    ("via", "1.1 proxy.test"),
    ("x-client-version", "1.2"),
    ("x-empty", ""),
    ("x-forwarded-for", "203.0.113.9"),
    ("x-latin", "caf\xe9"),
    ("x-long", LONG_VALUE),
    ("x-real-ip", "203.0.113.9"),
    ("x-requested-with", "XMLHttpRequest"),
    ("x-tenant", "one"),
)
_READ_CONDITIONS = (
    {"if-none-match": "{etag}"},
    {"if-none-match": '"other", {etag}'},
    {"if-none-match": "{etag}", "if-modified-since": "{date}"},
    {"if-modified-since": "{date}"},
)
_WRITE_CONDITIONS = ({"if-match": "{etag}"}, {"if-unmodified-since": "{date}"})
_BODY_HEADERS: tuple[Headers, ...] = (
    {"content-type": "application/json"},
    {"content-type": "application/json", "x-http-method-override": "DELETE"},
    {"content-type": "application/octet-stream", "expect": "100-continue"},
    {"content-type": "application/x-www-form-urlencoded"},
    {"content-type": "multipart/form-data; boundary=x"},
    {"content-type": "text/plain", "content-encoding": "gzip"},
)
_RESUMABLE_HEADERS: tuple[Headers, ...] = (
    {
        "content-type": "application/offset+octet-stream",
        "tus-resumable": "1.0.0",
        "upload-offset": "0",
    },
    {"content-type": "application/partial-upload", "upload-complete": "?1", "upload-offset": "0"},
)
_REQUEST_BODY_SIZES = (0, 7, 7, 2_000, 2_000, 20_000, 70_000, 300_000)


class Browser:
    """A client with fixed preferences.

    `copies` holds the last complete response that it got directly and the one through the node.
    Each side's conditional requests use its own validators, as a real client's would.
    """

    def __init__(self, rng: random.Random, host: str) -> None:
        headers = {
            "host": host,
            "accept": rng.choice(("*/*", "text/html,image/webp,*/*;q=0.8")),
            "accept-encoding": rng.choice(_ENCODINGS),
            "accept-language": rng.choice((None, *resources.LANGUAGES)),
            "cookie": rng.choice(_COOKIES),
        }
        self.headers = {name: value for name, value in headers.items() if value}
        self.copies = Response(), Response()


def insert_validators(request: Request, copy: Response) -> Request:
    """Replace the placeholders in conditional headers with the validators of `copy`."""
    etag = copy.headers.get("etag", '"unknown"')
    date = copy.headers.get("last-modified", "Sat, 01 Jan 2000 00:00:00 GMT")
    return request.adding({n: v.format(etag=etag, date=date) for n, v in request.headers.items()})


class Page:
    """One URL of a site, and the browsers that request it."""

    def __init__(self, rng: random.Random, site: Site, www: Path, number: int) -> None:
        self._rng, self.site = rng, site
        directory = rng.choice(site.list_directories() or [""]) if self._chance(0.5) else ""
        policy = rng.choice(["fresh"] * 4 + self._list_policies(directory))
        size, extension = self._choose_file()
        self.resource = Resource(www, number, policy, extension, size)
        self._path = f"{directory}/{policy}/{number}"
        self._target = f"{self._path}/{rng.choice(_NAMES)}.{extension}{rng.choice(_QUERIES)}"
        self.browsers = [Browser(rng, site.host) for _ in range(3)]
        self.is_editable = POLICIES[policy].status == 200
        self.history: list[str] = []

    def _choose_file(self) -> tuple[int, str]:
        size = resources.LARGE_SIZE if self._chance(0.005) else self._rng.choice(resources.SIZES)
        return size, self._rng.choice(["html", "html", *resources.TYPES])

    def _list_policies(self, directory: str) -> list[str]:
        if "bucket" in self.site.table:
            return [name for name, p in POLICIES.items() if p == resources.Policy(p.cache_control)]
        # A recipe with key cookies declares that its static directories ignore all other cookies.
        is_static = directory and self.site.get("key", "cookies")
        return [name for name in POLICIES if not (is_static and name == "personal")]

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def generate_read(self, browser: Browser) -> Request:
        """Return a GET or HEAD request for the page."""
        choose = self._rng.choice
        request = self._begin("HEAD" if self._chance(0.08) else "GET", self._target, browser)
        if self._chance(0.3):
            request = request.adding({"range": self._generate_range()})
            if self._chance(0.3):
                request = request.adding({"if-range": choose(("{etag}", "{date}"))})
        if self._chance(0.3):
            request = request.adding(choose(_READ_CONDITIONS * 2 + _WRITE_CONDITIONS))
        return request

    def edit(self, browser: Browser) -> Request:
        """Change the page, and return the PUT request with which a client would have done so."""
        self.resource.change()
        return Request("PUT", self._target, browser.headers, b"new content")

    def generate_other(self, browser: Browser) -> Request:
        """Return a request that no cache can serve: one with a body, a stream or another method."""
        choose, is_application = self._rng.choice, self.site.origin != "nginx"
        marker = self.resource.www / str(self.resource.number)
        if is_application and self._chance(0.1):
            request = self._begin("GET", f"{self._path}/stream.events", browser)
            request = request.adding({"accept": "text/event-stream"})
            return replace(request, acknowledge_at=marker.with_suffix(".acknowledged"))
        method = choose(("POST", "POST", "PUT", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND"))
        request = self._begin(method, self._target, browser)
        if self._chance(0.3):
            request = request.adding(choose(_WRITE_CONDITIONS))
        # nginx reads only the body of a PUT.
        if method in ("DELETE", "OPTIONS") or not (is_application or method == "PUT"):
            return request
        request = replace(request, body=self._rng.randbytes(choose(_REQUEST_BODY_SIZES)))
        if method == "PATCH" and self._chance(0.5):
            interrupt_at = marker.with_suffix(".receiving") if self._chance(0.5) else None
            return replace(request.adding(choose(_RESUMABLE_HEADERS)), interrupt_at=interrupt_at)
        # Django cannot read a body without a length if a rule turns buffering off.
        needs_length = self.site.origin == "django" and not self.site.buffers(request)
        has_length = self._chance(0.6) or needs_length
        return replace(request.adding(choose(_BODY_HEADERS)), has_length=has_length)

    def _begin(self, method: str, target: str, browser: Browser) -> Request:
        others = self._rng.sample(_OTHER_HEADERS, self._rng.choice((0, 0, 0, 0, 0, 1, 1, 3)))
        return Request(method, target, browser.headers | dict(others))

    def _generate_range(self) -> str:
        size = self.resource.size
        first, last = sorted(self._rng.randrange(size + 1) for _ in range(2))
        ranges = ["0-", f"0-{last}", f"{first}-", f"{first}-{last}", f"-{last + 1}"] * 2
        ranges += [f"{first}-{size + 9}", f"{size}-", f"0-{first},{last + 200}-{last + 300}"]
        return "bytes=" + self._rng.choice(ranges)
