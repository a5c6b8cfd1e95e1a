"""A recipe never makes a site worse than no recipe.

The same generated traffic goes to nodes without a recipe, and to nodes with one. The origin's own
response to each request is a third oracle. docs/development/decisions/0011 states the invariants:

1. **Once.** A client's request reaches the origin once, unless its URL was public before.
2. **Files as before.** A file comes from a client's request, costs no more bytes, and keeps its Vary.
3. **Nothing of a client outside the key,** whichever request has stored or updated a copy.
4. **The right representation.** A script's request with a header of its own does not get the page.
5. **No client decides for others.** After an attacker's request, the third visitor gets a hit.
6. **The node's address is the node's.** Only checks use it.

Invariant 7, that a protection depends on the connection, needs TLS and a remote client.
test_recipe_protections.py asserts it for every recipe.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from email.utils import formatdate
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple
from zlib import crc32

import pytest

from neuro.abi import calls
from neuro.config.sites.recipes import RECIPES
from neuro.edge.browser_headers import BROWSER_HEADERS
from neuro.engine.cache.key import primary_of
from tests.support.checked_lists import publish_list
from tests.support.edge import poll_until, run_edge
from tests.support.peer_cluster import SITE_KEY, run_cluster
from tests.support.seeds import choose_seed
from tests.support.site_toml import TEXT, read_site

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from tests.support.edge import Edge, Reply
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

Lines = tuple[bytes, ...]

CHECK_ADDRESS = b"192.88.99.1"
SLICE_BYTES = 65_536
FILE = Random(0).randbytes(2 * SLICE_BYTES + 100)
OLD = b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT"
ETAG = b"ETag"
"""Stands for an ETag that the origin derives from the body."""
JUST_WRITTEN = b"Last-Modified: now"
GENERATED_NOW = b"Last-Modified: the time of the request"
RANGES = b"Accept-Ranges: bytes"
PAGE_HEADERS: tuple[Lines, ...] = (
    (),
    (ETAG,),
    (b'ETag: "constant"',),
    (b"Cache-Control: public, max-age=0", ETAG),
    (b"Cache-Control: private, must-revalidate, max-age=0", b"Vary: Cookie"),
    (b"Vary: Accept-Language",),
    (b"Vary: HX-Request",),
)
FILE_HEADERS: tuple[Lines, ...] = (
    (OLD,),
    (OLD, ETAG, RANGES),
    (JUST_WRITTEN, ETAG, RANGES),
    (ETAG, RANGES),
    (b"Cache-Control: public, max-age=0", OLD, ETAG, RANGES),
    (b"Cache-Control: no-cache", OLD, ETAG, RANGES),
    (b"Cache-Control: public, max-age=31536000, immutable", ETAG, RANGES),
)
FILE_TYPES = {
    b"css": b"text/css",
    b"js": b"text/javascript",
    b"jpg": b"image/jpeg",
    b"woff2": b"font/woff2",
    b"mp4": b"video/mp4",
    b"ts": b"video/mp2t",
    b"pdf": b"application/pdf",
    b"zip": b"application/zip",
    b"csv": b"text/csv",
    b"json": b"application/json",
    b"glb": b"model/gltf-binary",
}
DIRECTORIES = (b"/media/", b"/static/", b"/wp-content/uploads/", b"/pool/", b"/v2/a/blobs/sha256:")
FRAGMENT_HEADERS: tuple[Lines, ...] = (
    (b"HX-Request: true", b"HX-Target: list"),
    (b"HX-Request: true", b"HX-Trigger: search"),
    (b"HX-Request: true", b"HX-Request-Type: partial", b"HX-Source: input#search"),
    (b"Turbo-Frame: list", b"X-Turbo-Request-Id: 1"),
    (b"X-Up-Version: 3", b"X-Up-Target: .list"),
    (b"X-Library-Of-Tomorrow: list",),
)
_FRAGMENT_NAMES = re.compile(rb"(?i)hx-|turbo-frame|x-up-|x-library")
STRANGE_HEADERS: tuple[Lines, ...] = (
    (b"Origin: https://secret-attacker.example",),
    (b"Origin: https://" + b"a" * 3_000,),
    (b"Origin: https://secret-attacker.example", b"Cookie: django_language=b"),
    (b"Accept-Language: " + b"x" * 3_000,),
    (b"X-Banned: 1",),
    (b"Cookie: _ga=banned",),
    (b"Cache-Control: no-store",),
    (b'If-None-Match: "other"',),
    (b"Range: bytes=3-5",),
)
_ECHOED = (b"user-agent", b"referer", b"cookie", b"origin", b"accept-language", b"sec-ch-ua")
_SECRET = re.compile(rb"secret-\w+")


class Resource(NamedTuple):
    """What the origin has at one URL.

    A `page` and a `script` repeat the request's headers. A `file` has hotlink protection. An
    `action` must run once per request, and a `ticket` is private.
    """

    kind: str
    target: bytes
    lines: Lines

    @property
    def is_listed(self) -> bool:
        """Whether the sitemap lists it, as it does half of the pages."""
        return self.kind == "page" and crc32(self.target) % 4 < 2


class Step(NamedTuple):
    """A client's request, or with `client` 0 something that the node does: `check`, `prefetch`,
    `expire` or `soft-expire`.
    """

    resource: Resource
    client: int
    method: bytes = b"GET"
    lines: Lines = ()
    must_hit: bool = False
    """Whether it follows an attacker's request, and two of visitors."""

    @property
    def headers(self) -> Lines:
        """The headers of a browser, with values that identify the client, and `lines`."""
        secret = b"secret-%d" % self.client
        is_script = any(map(_FRAGMENT_NAMES.match, self.lines))
        is_view = self.resource.kind in ("page", "action") and not is_script
        own = [
            b"User-Agent: Mozilla/5.0 " + secret,
            b"Referer: http://site.test/" + secret,
            b"Sec-CH-UA: " + secret,
            b"Cookie: _ga=" + secret,
            b"Accept-Language: de",
            b"Accept: text/html,*/*;q=0.8" if is_view else b"Accept: */*",
        ]
        # Over plain HTTP, browsers do not send Sec-Fetch-Dest.
        if self.client % 2:
            own.append(b"Sec-Fetch-Dest: " + (b"document" if is_view else b"empty"))
        if is_view:
            own.append(b"Upgrade-Insecure-Requests: 1")
        replaced = tuple(line.partition(b":")[0] + b":" for line in self.lines)
        return (*(line for line in own if not line.startswith(replaced)), *self.lines)


def render(resource: Resource, request: dict[bytes, bytes]) -> bytes:
    """Return the complete body for request headers with lowercase names."""
    if resource.kind == "file":
        is_own_visitor = request.get(b"referer", b"").startswith(b"http://site.test/")
        return FILE if is_own_visitor else b"no hotlinking"
    if resource.kind == "ticket":
        return FILE
    if selecting := sorted(line for line in request.items() if _FRAGMENT_NAMES.match(line[0])):
        return b"fragment %r" % selecting
    return b"whole " + b" ".join(request.get(name, b"")[:50] for name in _ECHOED)


def parse_lines(lines: Lines) -> dict[bytes, bytes]:
    return {name.lower(): value for name, _, value in (line.partition(b": ") for line in lines)}


class Received(NamedTuple):
    target: bytes
    headers: dict[bytes, bytes]
    body_bytes: int


class Site:
    """The origin, with validators and ranges."""

    def __init__(self, resources: list[Resource]) -> None:
        self._resources = {resource.target: resource for resource in resources}
        self._started = formatdate(usegmt=True).encode()
        self.received: list[Received] = []

    async def respond(self, request: OriginRequest) -> None:
        resource = self._resources[request.target]
        headers = {name.lower(): value for name, value in request.lines}
        if request.method != b"GET":
            headers.pop(b"range", None)
        status, body, lines = self._make_response(resource, headers)
        is_sent = request.method == b"GET"
        self.received.append(Received(request.target, headers, len(body) if is_sent else 0))
        await request.respond(body, *lines, status=status)

    def _make_response(
        self, resource: Resource, request: dict[bytes, bytes]
    ) -> tuple[bytes, bytes, Lines]:
        if b"x-banned" in request or b"banned" in request.get(b"cookie", b""):
            return b"403 Forbidden", b"", (TEXT,)
        body = render(resource, request)
        generated = {
            ETAG: b'ETag: "%x"' % crc32(body),
            GENERATED_NOW: b"Last-Modified: " + formatdate(usegmt=True).encode(),
            JUST_WRITTEN: b"Last-Modified: " + self._started,
        }
        lines = tuple(generated.get(line, line) for line in resource.lines)
        if resource.kind == "page":
            lines += (
                b"Content-Security-Policy: frame-ancestors " + request.get(b"origin", b"")[:50],
            )
        own = parse_lines(lines)
        if b"if-none-match" in request:
            if request[b"if-none-match"] == own.get(b"etag"):
                return b"304 Not Modified", b"", lines
        elif request.get(b"if-modified-since", b"") == own.get(b"last-modified"):
            return b"304 Not Modified", b"", lines
        match = re.fullmatch(rb"bytes=(\d+)-(\d*)", request.get(b"range", b""))
        if match is None or RANGES not in lines:
            return b"200 OK", body, lines
        first, last = int(match[1]), min(int(match[2] or len(body)), len(body) - 1)
        content_range = b"Content-Range: bytes %d-%d/%d" % (first, last, len(body))
        return b"206 Partial Content", body[first : last + 1], (*lines, content_range)


# ---------------------------------------------------------------- the traffic


def make_resources(rng: Random) -> list[Resource]:
    """Return URLs of all kinds, in directories that they share."""
    serials = itertools.count()

    def make(kind: str, name: bytes, *lines: bytes) -> Resource:
        return Resource(kind, rng.choice(DIRECTORIES) + name % next(serials), lines)

    resources: list[Resource] = []
    for lines in PAGE_HEADERS:
        resources += (make("page", name, TEXT, *lines) for name in (b"post-%d/", b"list?page=%d"))
    for lines in FILE_HEADERS:
        for extension in rng.sample(list(FILE_TYPES), 3):
            media_type = b"Content-Type: " + FILE_TYPES[extension]
            file = make("file", b"file-%d." + extension, media_type, *lines)
            if ETAG not in lines:  # Elsewhere, `mediawiki` removes If-Modified-Since.
                file = file._replace(target=b"/images" + file.target)
            resources.append(file)
    script = b"Content-Type: text/javascript"
    for lines in ((), (ETAG,), (b"Cache-Control: max-age=0", ETAG), (GENERATED_NOW, ETAG, RANGES)):
        resources.append(make("script", b"settings-%d.js", script, *lines))
    private = (b"Content-Type: image/png", b"Cache-Control: private, no-store", ETAG, RANGES)
    for _ in range(4):
        resources += (make("action", name, TEXT) for name in (b"notify.php?order=%d", b"stop-%d/"))
        resources += (make("ticket", name, *private) for name in (b"a.png?token=%d", b"%d.png"))
    return resources


def make_steps(resource: Resource, rng: Random) -> Iterator[Step]:
    """Yield the history of one URL."""

    def visit(*lines: bytes, method: bytes = b"GET", must_hit: bool = False) -> Step:
        return Step(resource, rng.randrange(1, 9), method, lines, must_hit)

    ranges = ((), (), (b"Range: bytes=0-1",), (b"Range: bytes=7-9",), (b"Range: bytes=0-",))
    if resource.kind == "action":
        yield visit(method=rng.choice((b"GET", b"GET", b"HEAD")))
        return
    if resource.kind != "page":
        for _ in range(5):
            yield visit(*rng.choice(ranges), method=rng.choice((b"GET", b"GET", b"GET", b"HEAD")))
        if resource.kind == "file":
            yield Step(resource, 0, rng.choice((b"expire", b"soft-expire")))
            yield from (visit(), visit())
        return

    yield visit(method=rng.choice((b"GET", b"HEAD")))
    yield from (visit(), visit(), visit())
    borrowed = (b"User-Agent: secret-attacker", b"Accept-Language: de")
    for _ in range(4):
        yield visit(*rng.choice(FRAGMENT_HEADERS))
        match rng.choice((b"POST", b"expire", b"soft-expire", b"check", b"prefetch", b"")):
            case b"POST":
                yield Step(resource, 9, b"POST")
            case b"check" | b"prefetch" as kind:
                yield Step(resource, 9, b"POST")
                yield Step(resource, 0, kind, borrowed)
            case b"expire" | b"soft-expire" as kind:
                yield Step(resource, 0, kind)
        strange = rng.choice(STRANGE_HEADERS)
        yield from [Step(resource, 9, rng.choice((b"GET", b"GET", b"HEAD")), strange)] * 2
        yield from (visit(), visit(), visit(must_hit=True))


def make_traffic(resources: list[Resource], rng: Random) -> list[Step]:
    """Interleave the histories of all URLs."""
    histories = [list(make_steps(resource, rng)) for resource in resources]
    turns = [history for history in histories for _ in history]
    rng.shuffle(turns)
    return [history.pop(0) for history in turns]


# ---------------------------------------------------------------- the nodes


@dataclass
class Result:
    """What one step has caused."""

    reply: Reply | None = None
    received: list[Received] = field(default_factory=list)

    @property
    def is_hit(self) -> bool:
        return self.reply is not None and b"; hit" in self.reply.cache_status

    @property
    def is_bypassed(self) -> bool:
        return self.reply is not None and b"detail=rule" in self.reply.cache_status

    @property
    def secrets(self) -> set[bytes]:
        if self.reply is None:
            return set()
        return set(_SECRET.findall(b"%b %r" % (self.reply.body, self.reply.lines)))


@contextlib.asynccontextmanager
async def run_nodes(origin: ScriptedOrigin, rules: str, count: int) -> AsyncIterator[list[Edge]]:
    options: dict[str, Any] = {"rules": read_site(rules), "slice_bytes": SLICE_BYTES}
    if count == 1:
        async with run_edge(origin.url, **options) as edge:
            yield [edge]
        return

    def start_edge(
        origin_url: str | None, **own: Any
    ) -> contextlib.AbstractAsyncContextManager[Edge]:
        own["cdn_id"] = own["cdn_id"].replace("node", "neurocache")
        return run_edge(origin_url, **own | options)

    async with run_cluster(start_edge, origin.url, count=count) as cluster:
        yield [member.edge for member in cluster.members.values()]


def expire(edge: Edge, key: bytes, *, may_serve_stale: bool) -> None:
    """End the TTL of all responses for a URL."""
    cursor = 0
    while True:
        stored, cursor = edge.slab.scan(cursor)
        if stored is None:
            return
        if primary_of(stored.key) == key and stored.status == 200 and stored.headers:
            ttl_s = max(0, stored.expires - stored.born)
            ended_s = int(time.time()) - 2
            window_s = 600 if may_serve_stale and ttl_s else 0
            stored.refresh(ended_s - ttl_s, ended_s, window_s, stored.stale_if_error_s)
        stored.release()


async def execute(step: Step, edges: list[Edge]) -> Reply | None:
    key = SITE_KEY + step.resource.target
    # The visitors of one URL use one node, which in a cluster is often not its owner.
    edge = edges[crc32(key) % len(edges)]
    if step.client:
        client = await edge.connect(local_addr=(f"127.0.0.{10 + step.client}", 0))
        with contextlib.closing(client):
            client.send(step.method, step.resource.target, step.headers)
            return await client.read(step.method)
    if step.method.endswith(b"expire"):
        for each in edges:
            expire(each, key, may_serve_stale=step.method == b"soft-expire")
        return None
    fetcher = edge.service.freshness.fetcher
    headers = BROWSER_HEADERS.extend(parse_lines(step.lines).items())
    start = fetcher.check if step.method == b"check" else fetcher.fetch
    if (fetch := start(key, headers, is_listed=True)) is not None:
        await fetch
    return None


def is_idle(edge: Edge) -> bool:
    return not edge.begun_count and not calls.count_background(edge.service.engine)


async def play(
    origin: ScriptedOrigin, resources: list[Resource], steps: list[Step], rules: str, count: int
) -> list[Result]:
    site = Site(resources)
    origin.default = site.respond
    results = []
    async with run_nodes(origin, rules, count) as edges:
        for edge in edges:
            publish_list(edge, *(each.target for each in resources if each.is_listed))
        for step in steps:
            reply = await execute(step, edges)
            await poll_until(lambda: all(map(is_idle, edges)))
            results.append(Result(reply, site.received))
            site.received = []
    return results


# ---------------------------------------------------------------- the invariants


class Exchange(NamedTuple):
    """A step, and its results without a recipe and with one."""

    step: Step
    plain: Result
    recipe: Result

    def describe(self) -> str:
        lines = [f"client {self.step.client}: {self.step.method!r} {self.step.lines!r:.100}"]
        for name, result in (("plain", self.plain), ("recipe", self.recipe)):
            sent = [(each.headers.get(b"user-agent"), each.body_bytes) for each in result.received]
            if reply := result.reply:
                lines.append(f"  {name}: {reply.status} {reply.cache_status!r} {reply.body!r:.60}")
            lines.append(f"  {name}, at the origin: {sent}")
        return "\n".join(lines)


def select_range(step: Step) -> bytes:
    """Return the bytes that the origin sends for an unchanged request of a client."""
    headers = parse_lines(step.headers)
    body = render(step.resource, headers)
    if match := re.fullmatch(rb"bytes=(\d+)-(\d+)", headers.get(b"range", b"")):
        return body[int(match[1]) : int(match[2]) + 1]
    return body


def check_once(history: list[Exchange]) -> Iterator[Exchange]:
    resource = history[0].step.resource
    is_public = resource.is_listed
    for each in history:
        step, reply = each.step, each.recipe.reply
        if reply is None:
            continue
        # A public URL gets further requests for slices, for a header in its Vary, or if the
        # response to a reduced request is not cacheable.
        is_stored = bool(re.search(b"; (hit|stored|collapsed)", reply.cache_status))
        has_reason = resource.kind == "file" or b"Vary: Accept-Language" in resource.lines
        count_max = 2 if is_public and (has_reason or not is_stored) else 1
        if len(each.recipe.received) > count_max:
            yield each
        if resource.kind == "ticket":
            if step.method == b"GET" and reply.body != select_range(step):
                yield each
        elif step.method == b"GET":
            is_public = True


def check_files_as_before(history: list[Exchange]) -> Iterator[Exchange]:
    if history[0].step.resource.kind != "file":
        return
    # `registry` sends all that is not the GET of a blob to the origin, which is its purpose.
    if any(each.recipe.is_bypassed for each in history):
        return
    (first, *_) = history[0].recipe.received
    if b"secret" not in first.headers.get(b"user-agent", b""):
        yield history[0]
    cost = Counter[str]()
    for each in history:
        cost["plain"] += sum(request.body_bytes for request in each.plain.received)
        cost["recipe"] += sum(request.body_bytes for request in each.recipe.received)
        plain, reply = each.plain.reply, each.recipe.reply
        if plain is None or reply is None:
            continue
        if (reply.status, reply.body) != (plain.status, plain.body) or not reply.is_whole:
            yield each
        if list_vary(reply) != list_vary(plain) or reply.body == b"no hotlinking":
            yield each
        if cost["recipe"] > cost["plain"]:
            yield each


def list_vary(reply: Reply) -> set[bytes]:
    """Return the names in Vary, except Accept-Encoding, which a recipe's compression needs."""
    return set((reply.get(b"vary") or b"").lower().split(b", ")) - {b"", b"accept-encoding"}


def list_foreign_secrets(step: Step, result: Result) -> set[bytes]:
    return result.secrets - set(_SECRET.findall(b" ".join(step.headers)))


def check_nothing_of_a_client(history: list[Exchange]) -> Iterator[Exchange]:
    for each in history:
        # A constant ETag lets any cache serve a page to others, after a 304.
        is_leaked_anyway = list_foreign_secrets(each.step, each.plain) and not each.recipe.is_hit
        if list_foreign_secrets(each.step, each.recipe) and not is_leaked_anyway:
            yield each


def check_right_representation(history: list[Exchange]) -> Iterator[Exchange]:
    for each in history:
        step, reply = each.step, each.recipe.reply
        if reply is None or step.resource.kind != "page" or not reply.body:
            continue
        expected = render(step.resource, parse_lines(step.headers))
        if b"fragment" in expected + reply.body and reply.body != expected:
            # A constant ETag confirms whichever representation a cache has.
            assert each.plain.reply is not None
            if each.plain.reply.body == expected:
                yield each


def check_no_client_decides(history: list[Exchange]) -> Iterator[Exchange]:
    first_strange = next((n for n, each in enumerate(history) if each.step.client == 9), 0)
    if any(each.recipe.is_hit for each in history[:first_strange]):
        yield from (each for each in history if each.step.must_hit and not each.recipe.is_hit)


def check_address_of_checks(history: list[Exchange]) -> Iterator[Exchange]:
    for each in history:
        addresses = {request.headers[b"x-forwarded-for"] for request in each.recipe.received}
        if CHECK_ADDRESS in addresses and each.step.method != b"check":
            yield each


INVARIANTS = (
    check_once,
    check_files_as_before,
    check_nothing_of_a_client,
    check_right_representation,
    check_no_client_decides,
    check_address_of_checks,
)


@pytest.mark.parametrize("node_count", [1, pytest.param(3, marks=pytest.mark.extended)])
@pytest.mark.parametrize("recipe", RECIPES)
async def test_recipe_makes_no_site_worse(
    origin: ScriptedOrigin, recipe: str, node_count: int
) -> None:
    seed = choose_seed(crc32(recipe.encode()) + node_count)
    rng = Random(seed)
    resources = make_resources(rng)
    steps = make_traffic(resources, rng)
    plain = await play(origin, resources, steps, "", node_count)
    results = await play(origin, resources, steps, f'recipe = "{recipe}"', node_count)

    histories: dict[Resource, list[Exchange]] = defaultdict(list)
    for each in map(Exchange, steps, plain, results, strict=True):
        histories[each.step.resource].append(each)
    violations = {}
    for check, history in itertools.product(INVARIANTS, histories.values()):
        if (found := next(check(history), None)) is not None:
            shown = history[: history.index(found) + 1]
            violations[check.__name__] = shown
    for name, shown in violations.items():
        print(name, shown[0].step.resource, *(each.describe() for each in shown[-5:]), sep="\n")
    assert not sorted(violations), f"seed {seed}"
    for step, result in zip(steps, results, strict=True):
        assert recipe == "registry" or step.resource.kind != "file" or not result.is_bypassed
    # MediaWiki and Next.js state the TTL of their pages, and this origin does not.
    has_checks = read_site(f'recipe = "{recipe}"').checks.origin_percent > 0
    if has_checks and recipe not in ("mediawiki", "nextjs"):
        hits = (each for step, each in zip(steps, results, strict=True) if step.must_hit)
        assert any(each.is_hit for each in hits), "the recipe has cached no page"
