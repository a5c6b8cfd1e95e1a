"""A faulty origin with random caching headers, broken framing and self-describing bodies.

Each body states who may receive it, so clients can detect wrong responses. Every injected fault is
detectable by a proxy: a close-delimited body is never truncated, and a forged response arrives in
the same packet as the real one before it.
"""

from __future__ import annotations

import contextlib
import hashlib
import random
import select
import socketserver
import time
from collections import Counter
from email.utils import formatdate
from typing import Final, NamedTuple, Self

from tests.support.faulty_origin import chunked

PACKET_BYTES: Final = 8_000
"""Small enough to fit into one loopback packet together with the headers and a forged response."""
USUAL_HEADERS_PROBABILITY: Final = 0.85
"""Probability that a URL gets its usual caching headers, for which a node may cache its decision.
"""
SHARED: Final = (
    "", "max-age=0", "max-age=1", "max-age=600", "public, max-age=600", "s-maxage=2, max-age=0",
    "no-cache", "max-age=1, must-revalidate", "max-age=1, stale-while-revalidate=5",
    "max-age=1, stale-if-error=60", "max-age=soon", "max-age=600, max-age=1",
)  # fmt: skip
SECRET: Final = (
    "no-store", "private", "private, max-age=600", "max-age=600, No-Store",
    "public, max-age=600\r\nCache-Control: no-store",
    "max-age=600\r\nCDN-Cache-Control: no-store",
)  # fmt: skip
VARY: Final = ("", "", "", "Accept-Encoding", "Accept-Language", "accept-encoding, ACCEPT-LANGUAGE")
FRAMINGS: Final = {
    "length": 50, "chunked": 20, "close": 5, "slow head": 3, "interim": 4, "idle close": 4,
    "idle bytes": 1, "no answer": 1, "cut": 2, "cut chunks": 2, "bad chunk": 1, "too long": 2,
    "two lengths": 1, "length and chunks": 1, "forged answer": 3,
}  # fmt: skip
_FORGED: Final = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Length: 6\r\n\r\nforged"
_INTERIM: Final = (
    b"HTTP/1.1 100 Continue\r\n\r\n",
    b"HTTP/1.1 102 Processing\r\n\r\n",
    b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\nConnection: keep-alive\r\n\r\n",
)


class Label(NamedTuple):
    """The first line of a response body, from which all remaining bytes are derived."""

    page: int
    purges: int
    """Number of purges of this URL that had started when the origin received the request."""
    status: int
    only_for: str
    """The only request that may receive this body; `-` for any."""
    language: str
    """The only language that this body may be served for; `-` for any."""
    filler_bytes: int

    def to_body(self) -> bytes:
        """Generate the complete body for this label."""
        line = f"soak {' '.join(map(str, self))}\n".encode()
        return line + hashlib.shake_128(line).digest(self.filler_bytes)

    @classmethod
    def from_body(cls, body: bytes) -> Self | None:
        """Parse the label at the start of a body, or return None if there is none."""
        match body.partition(b"\n")[0].decode("latin-1").split(" "):
            case ["soak", page, purges, status, only_for, language, size] if b"\n" in body:
                return cls(int(page), int(purges), int(status), only_for, language, int(size))
        return None


class FaultyOrigin(socketserver.ThreadingTCPServer):
    """An origin that serves `/PAGE/` with random faults. The User-Agent identifies each request.

    `faults` records the protocol violations that the node committed toward this origin.
    """

    daemon_threads = True
    request_queue_size = 1_024

    def __init__(self, seed: int) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.rng = random.Random(seed)
        self.purges: Counter[int] = Counter()
        self.told: Counter[str] = Counter()
        self.posts: set[str] = set()
        self.faults: list[str] = []


class _Connection(socketserver.StreamRequestHandler):
    server: FaultyOrigin
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            while (first := self.rfile.readline()) and self._respond(first.decode()):
                pass

    def _respond(self, first: str) -> bool:
        """Respond to one request, and return whether the connection stays open."""
        origin, rng, request_headers = self.server, self.server.rng, {}
        while line := self.rfile.readline().decode().strip():
            name, _, value = line.partition(":")
            request_headers[name.lower()] = value.strip()
        method, target, _ = first.split(" ")
        page, client = (
            int(target.split("/")[1]),
            request_headers.get("user-agent", "nobody").split()[0],
        )
        if method == "POST":
            upload = self.rfile.read(int(request_headers["content-length"])).decode()
            if not client.startswith(upload) or client in origin.posts:
                origin.faults.append(f"the POST of {client} came twice, or as {upload!r}")
            origin.posts.add(client)
        header_rng = random.Random(page) if rng.random() < USUAL_HEADERS_PROBABILITY else rng
        lines, vary, is_secret = _choose_headers(
            header_rng, client, "authorization" in request_headers
        )
        language = request_headers.get("accept-language", "none")
        etag = request_headers.get("if-none-match")
        if etag in ('"-"', f'"{language}"') and rng.random() < 0.8:
            origin.told["304"] += 1
            self.wfile.write(f"HTTP/1.1 304 Not Modified\r\n{lines}ETag: {etag}\r\n\r\n".encode())
            return True
        (framing,) = rng.choices(tuple(FRAMINGS), tuple(FRAMINGS.values()))
        origin.told[framing] += 1
        is_secret |= method == "POST" or vary == "*" or framing == "length and chunks"
        is_large = framing != "forged answer" and rng.random() < 0.05
        label = Label(
            page=page,
            purges=origin.purges[page],
            status=rng.choices((200, 404, 500), (94, 4, 2))[0],
            only_for=client if is_secret else "-",
            language=language if "language" in vary.lower() else "-",
            filler_bytes=rng.randrange(300_000 if is_large else PACKET_BYTES),
        )
        lines += f"Vary: {vary}\r\n" * bool(vary)
        lines += f'ETag: "{label.language}"\r\n' * (header_rng.random() < 0.8)
        head = f"HTTP/1.1 {label.status} So\r\nContent-Type: text/plain\r\n{lines}"
        return self._send(framing, head.encode(), label.to_body())

    def _send(self, framing: str, head: bytes, body: bytes) -> bool:
        rng, write = self.server.rng, self.wfile.write
        sized, coded = b"Content-Length: %d\r\n", b"Transfer-Encoding: chunked\r\n\r\n"
        start = head + sized % len(body) + b"\r\n"
        part, chunks = body[: rng.randrange(len(body))], chunked(body) + b"0\r\n"
        last_words = {
            "close": head + b"Connection: close\r\n\r\n" + body,
            "no answer": start[: rng.choice((0, 20))],
            "cut": start + part,
            "cut chunks": head + coded + chunked(part),
            "bad chunk": head + coded + chunked(part) + b"zz\r\n0\r\n\r\n",
            "too long": head + sized % (len(body) + 7) + b"\r\n" + body,
        }
        if framing in last_words:
            write(last_words[framing])
            return False
        match framing:
            case "chunked":
                write(head + coded + chunks + rng.choice((b"\r\n", b"Trailer-A: b\r\n\r\n")))
            case "two lengths":
                write(head + sized % len(part) + sized % len(body) + b"\r\n" + body)
            case "length and chunks":
                write(head + sized % len(part) + coded + chunks + b"\r\n")
            case "forged answer":
                write(start + body + _FORGED)
            case "interim":
                write(b"".join(rng.choices(_INTERIM, k=2)) + start + body)
            case "slow head":
                step = rng.randrange(10, 60)
                for at in range(0, len(start), step):
                    write(start[at : at + step])
                    time.sleep(0.002)
                write(body)
            case _:
                write(start + body)
        if framing.startswith("idle"):  # Close when the next request arrives, or just before.
            if not select.select([self.connection], [], [], rng.random() / 50)[0]:
                write(b"no HTTP\r\n\r\n" * (framing == "idle bytes"))
            return False
        return True


def _choose_headers(
    header_rng: random.Random, client: str, is_authorized: bool
) -> tuple[str, str, bool]:
    """Return random caching headers, the Vary value, and whether the headers forbid sharing."""
    control = header_rng.choice(SECRET if header_rng.random() < 0.3 else SHARED)
    now_s = time.time()
    fields = (
        ("Cache-Control", control, 1.0 if control else 0.0),
        ("Date", formatdate(now_s + header_rng.choice((0, 0, -100, 100)), usegmt=True), 0.8),
        ("Age", header_rng.choice(("0", "1", "599", "9999999999", "-1", "old")), 0.2),
        ("Expires", header_rng.choice(("0", formatdate(now_s + 2, usegmt=True))), 0.3),
        ("Last-Modified", "Sun, 06 Nov 1994 08:49:37 GMT", 0.3),
        ("Set-Cookie", f"session={client}", 0.1),
    )
    lines = "".join(
        f"{name}: {text}\r\n" for name, text, odds in fields if header_rng.random() < odds
    )
    is_for_all = any(word in control for word in ("public", "s-maxage", "must-revalidate"))
    is_secret = control in SECRET or "Set-Cookie" in lines or (is_authorized and not is_for_all)
    return lines, "*" if header_rng.random() < 0.03 else header_rng.choice(VARY), is_secret
