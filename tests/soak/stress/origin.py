"""Handlers that make a `ScriptedOrigin` serve the stress test's site with random faults."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import re
from dataclasses import dataclass

from tests.engine.proxy_driver import SWITCHING, format_accept
from tests.soak.stress import hostile_headers
from tests.soak.stress.site import Resource, make_text
from tests.soak.stress.state import Run
from tests.support.scripted_origin import OriginRequest

_FAULTS = ("close", "late", "error", "garbage", "truncate", "truncate", "stall", "extra")
_HOSTILE_STATUSES = (101, 199, 201, 204, 205, 206, 301, 304, 404, 412, 416, 429, 502, 599)
_BEYOND_TIMEOUT_S = 2.3


@dataclass
class Response:
    status: int
    headers: dict[str, str]
    body: bytes


async def respond(run: Run, request: OriginRequest) -> None:
    """Handle one request. Raises ConnectionError to close the connection."""
    fault = run.choice(_FAULTS) if run.chance(0.08) else ""
    if run.chance(0.3):
        await run.pause()
    if fault == "close":
        run.disconnect(request.writer)
        raise ConnectionError
    if run.chance(0.05):
        await request.send(b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n")
    if request.get(b"upgrade"):
        await _echo(run, request)
    is_reusable = await _read_body(run, request)
    found = re.search(rb"/((?:page|hostile)\d+-\d+(?:\.png)?)(?:\?|$)", request.target)
    if fault == "late":
        await asyncio.sleep(_BEYOND_TIMEOUT_S)
    if fault == "garbage":
        await request.send(b"HTTP/1.1 200 OK\r\ninvalid\r\n\r\n")
    elif fault == "error" or not found:
        await request.respond(b"error", status=run.choice((b"404 X", b"500 X", b"503 X")))
    else:
        resource = Resource(found[1].decode())
        data = _serialize(run, request, resource, _make_response(run, request, resource))
        # No client can detect the truncation of a body that ends with its connection.
        await _send(run, request, data, "" if resource.framing == "close" else fault)
        is_reusable &= resource.framing != "close" and not resource.is_hostile
    if fault or not is_reusable:
        raise ConnectionError


def _header(request: OriginRequest, name: bytes) -> str:
    return (request.get(name) or b"").decode("latin-1")


async def _echo(run: Run, request: OriginRequest) -> None:
    accept = format_accept(request.get(b"sec-websocket-key") or b"")
    await request.send(SWITCHING + accept + b"X-Echo: 1\r\n\r\n")
    while not run.chance(0.1) and (data := await request.reader.read(65_536)):
        await request.send(data)
    raise ConnectionError


async def _read_body(run: Run, request: OriginRequest) -> bool:
    """Check the request body. Return False if the origin responds without reading it."""
    if not request.get(b"transfer-encoding") and request.get(b"content-length") in (None, b"0"):
        return True
    if run.chance(0.25):
        return False
    if request.get(b"expect"):
        await request.send(b"HTTP/1.1 100 Continue\r\n\r\n")
    client = _header(request, b"user-agent")
    if await request.read_body() != make_text(client, int(client.partition("-")[2])):
        run.failures.append(f"wrong request body: {request.target!r} {request.lines}")
    run.counts["request bodies"] += 1
    return True


def _make_response(run: Run, request: OriginRequest, resource: Resource) -> Response:
    client = _header(request, b"user-agent")
    version = resource.select(client, _header(request, b"accept-language"))
    etag = resource.etag_format and resource.etag_format % str(version)
    headers = {
        "content-disposition": version.to_header(),
        "cache-control": resource.cache_control,
        "content-type": resource.media_type,
        "etag": etag,
        "vary": resource.vary,
        "accept-ranges": "bytes" if resource.has_ranges else "",
        "set-cookie": f"client={client}" if run.chance(0.02) else "",
    }
    headers = {name: value for name, value in headers.items() if value}
    if etag and f'"{version}"' in _header(request, b"if-none-match"):
        return Response(304, headers, b"")
    response = Response(200, headers, version.make_body())
    is_current = request.get(b"if-range") in (None, etag.encode())
    if resource.has_ranges and request.method == b"GET" and is_current:
        _apply_range(run, response, _header(request, b"range"))
    if resource.has_digest:
        digest = hashlib.sha256(b"wrong" if run.chance(0.1) else response.body).digest()
        headers["content-digest"] = f"sha-256=:{base64.b64encode(digest).decode()}:"
    return response


def _apply_range(run: Run, response: Response, value: str) -> None:
    found, total = re.fullmatch(r"bytes=(?:(\d+)-(\d*)|-(\d+))", value), len(response.body)
    if not found or run.chance(0.03):
        return
    first = int(found[1]) if found[1] else max(0, total - int(found[3]))
    last = min(int(found[2] or total), total - 1)
    if run.chance(0.05):
        last = min(last, first + run.choice((0, 999, 65_535)))
    response.status, response.body = 206, response.body[first : last + 1]
    response.headers["content-range"] = f"bytes {first}-{last}/{total}"
    if first > last:
        response.status = 416
        response.headers |= {"content-range": f"bytes */{total}", "cache-control": "no-store"}


def _serialize(run: Run, request: OriginRequest, resource: Resource, response: Response) -> bytes:
    status, headers, body = response.status, response.headers, response.body
    if status != 304 and resource.framing == "length":
        headers["content-length"] = str(len(body))
    elif status != 304 and resource.framing == "chunked":
        headers["transfer-encoding"], size = "chunked", run.choice((1_000, 16_384, 100_000))
        chunks = [body[at : at + size] for at in range(0, len(body), size)]
        body = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in (*chunks, b""))
    if resource.is_hostile:
        status = run.choice(_HOSTILE_STATUSES) if run.chance(0.15) else status
        for _ in range(run.randrange(4)):
            headers.update([hostile_headers.make_header(run, hostile_headers.RESPONSE)])
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    head = f"HTTP/1.1 {status} X\r\n{lines}\r\n".encode("latin-1")
    return head if request.method == b"HEAD" else head + body


async def _send(run: Run, request: OriginRequest, data: bytes, fault: str) -> None:
    if fault in ("truncate", "stall"):
        data = data[: run.choice((len(data) - 1, run.randrange(len(data))))]
    elif fault == "extra":
        data += b"extra"
    for _ in range(run.choice((0, 0, 1, 3))):
        at = run.choice((data.find(b"\r\n\r\n") + 4, len(data) - 1, run.randint(0, len(data))))
        await request.send(data[:at])
        data = data[at:]
        await run.pause()
    await request.send(data)
    if fault == "stall":
        await asyncio.sleep(_BEYOND_TIMEOUT_S)
