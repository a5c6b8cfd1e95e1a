"""Header values at and beyond the limits of their syntax."""

from __future__ import annotations

import re
from random import Random

# Each word in angle brackets is replaced with a random value of that kind.
REQUEST = (
    *("range: bytes=<number>-<number>", "range: bytes=-<number>", "max-forwards: <number>"),
    *("if-modified-since: <date>", "if-range: <date>", "if-none-match: <long>"),
    *("cache-control: max-stale=<number>", "cache-control: min-fresh=<number>"),
    *("cookie: lang=<long>", "accept-encoding: <list>", "accept-encoding: *;q=0"),
    *("accept: <list>", "accept: image/webp;width=<number>", "priority: u=<number>"),
    *("x-odd: <long>", "via: <long>", "cdn-loop: <list>", "origin: <long>", "traceparent: <long>"),
)
RESPONSE = (
    "cache-control: max-age=<number>, stale-while-revalidate=<number>",
    'cache-control: s-maxage=<number>, no-cache="etag, vary, date"',
    "cdn-cache-control: max-age=<number>, stale-if-error=<number>",
    "surrogate-control: max-age=<number>+<number>",
    *("age: <number>", "retry-after: <number>", "content-length: <number>"),
    *("date: <date>", "expires: <date>", "last-modified: <date>", 'etag: "<long>"'),
    *("vary: *", "vary: cookie, range", "vary: x-odd", "vary: <list>", "vary: <long>"),
    *("content-range: bytes <number>-<number>/<number>", "content-range: bytes */<number>"),
    *("content-encoding: gzip", "content-type: text/event-stream", "content-type: <long>"),
    *("location: <url>", "content-location: <url>", "link: <<url>>; rel=preload; as=style"),
    *("set-cookie: a=<long>", "cache-tag: <list>", "surrogate-key: <long>"),
    *('cache-groups: "<long>"', 'cache-group-invalidation: "<long>"', "cache-status: <long>"),
    *("connection: etag, vary", "connection: content-length", "repr-digest: sha-512=::"),
)
_DATES = (
    *("Thu, 01 Jan 1970 00:00:00 GMT", "Fri, 31 Dec 9999 23:59:60 GMT", "0"),
    *("Sun, 07 Feb 2106 06:28:15 GMT", "Sunday, 06-Nov-94 08:49:37 GMT"),
)
_URLS = ("//", "http://", "http://[", "http://site.test?x", "/base", "/base?x", "../../..", "#")


def make_header(rng: Random, templates: tuple[str, ...]) -> tuple[str, str]:
    """Return the name and value of a random one of `REQUEST` or `RESPONSE`."""
    name, _, template = rng.choice(templates).partition(": ")
    value = re.sub(r"<(\w+)>", lambda found: _make_value(rng, found[1]), template)
    if rng.random() < 0.2:
        at = rng.randrange(len(value) + 1)
        value = value[:at] + rng.choice('",;=\\\xff% *:/#[?') + value[at + rng.choice((0, 1)) :]
    return name, value.strip()


def _make_value(rng: Random, kind: str) -> str:
    match kind:
        case "number":
            return str(2 ** rng.choice((0, 4, 16, 31, 32, 63, 64, 100)) - rng.randrange(3))
        case "long":
            return "a" * ((1 << rng.choice((8, 10, 12, 13, 14, 15, 16))) - rng.choice((0, 1, 200)))
        case "list":
            return ", ".join(f"x{number}" for number in range(rng.choice((9, 17, 33, 65, 500))))
        case _:
            return rng.choice(_DATES if kind == "date" else _URLS)
