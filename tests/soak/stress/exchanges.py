"""Random requests, and the check of their responses against the origin's content."""

from __future__ import annotations

import io
import re
import zlib
from collections.abc import Iterable

import brotli
import zstandard
from PIL import Image

from tests.soak.stress import hostile_headers
from tests.soak.stress.site import DIRECTORIES, LANGUAGES, Resource, Version, make_text
from tests.soak.stress.state import Run
from tests.support.content_codings import CODINGS, DECODERS

_POPULAR_COUNT = 24
_REQUESTS_PER_NEW_OBJECT = 40
_OPTIONAL_HEADERS = (
    (0.4, "accept-encoding", tuple(coding.decode() for coding in CODINGS)),
    (0.3, "accept-language", LANGUAGES),
    (0.1, "sec-fetch-mode", ("navigate",)),
    (0.06, "cookie", ("session=1", "lang=de", "_ga=1")),
    (0.06, "cache-control", ("no-cache", "no-store", "only-if-cached", "max-stale")),
    (0.05, "origin", ("https://other.test",)),
    (0.03, "authorization", ("Bearer x",)),
    (0.03, "sec-purpose", ("prefetch",)),
)


def choose_path(run: Run) -> str:
    """Return one of the paths that are popular now."""
    index = run.counts["requests"] // _REQUESTS_PER_NEW_OBJECT + run.randrange(_POPULAR_COUNT)
    kind, suffix = "hostile" if index % 3 == 0 else "page", ".png" if index % 7 == 0 else ""
    return f"/{DIRECTORIES[index % len(DIRECTORIES)]}/{kind}{run.number}-{index}{suffix}"


class Exchange:
    """A random request, and as much of its response as has arrived."""

    def __init__(self, run: Run, protocol: str) -> None:
        run.counts["requests"] += 1
        self.run, self.protocol, self.path = run, protocol, choose_path(run)
        self.resource = Resource(self.path.rpartition("/")[2])
        self.method = run.choices(("GET", "HEAD", "POST", "PUT"), (84, 8, 6, 2))[0]
        self.is_tunnel = self.method == "GET" and run.chance(0.03)
        has_body = self.is_tunnel or self.method in ("POST", "PUT")
        size = run.choice((1, 5_000, 70_000, 131_072, 300_000)) if has_body else 0
        self.client = f"c{run.getrandbits(48)}-{size}"
        self.request_body = make_text(self.client, size)
        self.headers = self._choose_headers()
        if self.resource.is_image:
            self.path += run.choice(("", "?width=16", "?width=60"))
        self.status = 0
        self.response_headers: dict[str, str] = {}
        self.body = bytearray()

    def _choose_headers(self) -> dict[str, str]:
        run, headers = self.run, {"user-agent": self.client}
        for probability, name, values in _OPTIONAL_HEADERS:
            if run.chance(probability):
                headers[name] = run.choice(values)
        if self.resource.is_image:
            headers["accept"] = run.choice(("image/webp", "*/*"))
        if self.request_body and not self.is_tunnel and run.chance(0.6):
            headers["content-length"] = str(len(self.request_body))
        if self.request_body and not self.is_tunnel and run.chance(0.2):
            headers["expect"] = "100-continue"
        if run.chance(0.35):
            ranges = [self._choose_range() for _ in range(run.choice((1, 1, 1, 2, 5)))]
            headers["range"] = "bytes=" + ",".join(ranges)
        if run.chance(0.1):
            name = run.choice(("if-none-match", "if-range", "if-match"))
            headers[name] = run.choice((f'"{self.resource.select()}"', '"other"'))
        while run.chance(0.1):
            headers.update([hostile_headers.make_header(run, hostile_headers.REQUEST)])
        return headers

    def _choose_range(self) -> str:
        offset = self.run.randrange(self.resource.size + 2)
        first = self.run.choice((0, offset, offset >> 16 << 16))
        last = first + self.run.choice((0, 100, 65_535, 200_000))
        return self.run.choice((f"{first}-", f"{first}-{last}", f"-{first}"))

    def receive_head(self, status: int, headers: Iterable[tuple[bytes, bytes]]) -> None:
        self.status = status
        self.response_headers = {name.decode(): value.decode("latin-1") for name, value in headers}

    def fail(self, reason: str) -> None:
        request = f"{self.protocol} {self.method} {self.path} {self.headers}"
        response = f"{self.status} {self.response_headers}, {len(self.body)} bytes"
        self.run.failures.append(
            re.sub(r"(.)\1{30,}", r"\1...", f"{reason}: {request}: {response}")
        )

    def finish(self, *, is_complete: bool) -> None:
        """Check the response. An aborted one must be a prefix of the correct one."""
        if is_complete:
            self.run.counts.update((self.protocol, self.response_headers.get("x-cache", "ERROR")))
        try:
            self._check(is_complete)
        except (AssertionError, OSError, zlib.error, brotli.error, zstandard.ZstdError) as error:
            self.fail(str(error))

    def _check(self, is_complete: bool) -> None:
        headers = self.response_headers
        if "x-echo" in headers:
            self.run.counts["tunnels"] += 1
            assert self.request_body.startswith(self.body), "wrong bytes in a tunnel"
        if "content-disposition" not in headers:
            return
        version = Version.from_header(headers["content-disposition"])
        assert version.name == self.resource.name, "response for another URL"
        if self.resource.is_hostile:
            return
        assert version.client in ("", self.client), "response for another client"
        assert headers.get("set-cookie") in (None, f"client={self.client}"), (
            "cookie of another client"
        )
        assert version.language in ("", self.headers.get("accept-language")), "wrong variant"
        assert self.status != 206 or "range" in self.headers, "range that was not requested"
        if self.method == "HEAD" or self.status not in (200, 206):
            return
        if headers.get("neurocache-image") != "converted":
            self._check_body(version.make_body(), is_complete)
        elif is_complete and self.status == 200:
            self.run.counts["images"] += 1
            Image.open(io.BytesIO(self.body)).load()

    def _check_body(self, expected: bytes, is_complete: bool) -> None:
        headers, body = self.response_headers, bytes(self.body)
        if coding := headers.get("content-encoding"):
            body = DECODERS[coding.encode()]()(body)
        self.run.counts["bytes checked"] += len(body)
        if "boundary=" in headers.get("content-type", ""):
            for found in re.finditer(rb"Content-Range: bytes (\d+)-(\d+)/\d+\r\n\r\n", body):
                part = expected[int(found[1]) : int(found[2]) + 1]
                assert part.startswith(body[found.end() :][: len(part)]), "wrong bytes in a part"
            return
        if self.status == 206:
            first, last, *_ = map(int, re.findall(r"\d+", headers["content-range"]))
            expected = expected[first : last + 1]
        assert expected.startswith(body), "wrong bytes"
        assert not is_complete or len(body) == len(expected), "truncated body"
