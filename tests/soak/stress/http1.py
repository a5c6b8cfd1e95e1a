"""An HTTP/1.1 client that pipelines requests, stalls and disconnects. h11 parses its responses."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ssl

import h11

from tests.soak.stress.exchanges import Exchange
from tests.soak.stress.site import HOST
from tests.soak.stress.state import STALL_S, Run


async def connect(
    run: Run, port: int, alpn: str = ""
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect from a random address, with TLS if `alpn` is given."""
    return await asyncio.open_connection(
        "127.0.0.1",
        port,
        local_addr=(f"127.0.0.{run.randint(1, 8)}", 0),
        ssl=_make_tls_context(alpn) if alpn else None,
        server_hostname=HOST if alpn else None,
    )


@functools.cache
def _make_tls_context(alpn: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([alpn])
    return context


async def visit(run: Run, port: int) -> None:
    """Send a few requests on a new connection."""
    has_tls = run.chance(0.25)
    reader, writer = await connect(run, port, "http/1.1" if has_tls else "")
    protocol = "HTTP/1.1 with TLS" if has_tls else "HTTP/1.1"
    exchanges = [Exchange(run, protocol)]
    while run.chance(0.6) and not exchanges[-1].is_tunnel:
        exchanges.append(Exchange(run, protocol))
    sending = asyncio.create_task(_send(run, writer, exchanges))
    try:
        unread = b""
        for exchange in exchanges:
            is_complete = False
            try:
                unread = await _receive(exchange, reader, unread)
                is_complete = True
            except (TimeoutError, h11.RemoteProtocolError) as error:
                exchange.fail(repr(error))
                break
            finally:
                exchange.finish(is_complete=is_complete)
    finally:
        sending.cancel()
        run.disconnect(writer)


async def _send(run: Run, writer: asyncio.StreamWriter, exchanges: list[Exchange]) -> None:
    with contextlib.suppress(OSError):
        for exchange in exchanges:
            data = _serialize(exchange)
            at = (
                run.randrange(len(data)) if run.chance(0.5 if exchange.request_body else 0.1) else 0
            )
            for part in filter(None, (data[:at], data[at:])):
                if writer.is_closing():
                    return
                writer.write(part)
                await writer.drain()
                if at:
                    await run.pause()
                if run.chance(0.05):
                    await run.pause()
                    run.disconnect(writer)


def _serialize(exchange: Exchange) -> bytes:
    headers, body = {"host": HOST, **exchange.headers}, exchange.request_body
    if exchange.is_tunnel:
        headers |= {"connection": "Upgrade", "upgrade": "websocket"}
    elif body and "content-length" not in headers:
        headers["transfer-encoding"] = "chunked"
        body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    return f"{exchange.method} {exchange.path} HTTP/1.1\r\n{lines}\r\n".encode("latin-1") + body


async def _receive(exchange: Exchange, reader: asyncio.StreamReader, unread: bytes) -> bytes:
    """Read one response and return the bytes after it. Raises ConnectionError if it is aborted."""
    parser = h11.Connection(h11.CLIENT, max_incomplete_event_size=1 << 20)
    headers = [("host", HOST)] + [("upgrade", "websocket")] * exchange.is_tunnel
    parser.send(h11.Request(method=exchange.method, target="/", headers=headers))
    parser.send(h11.EndOfMessage())
    parser.receive_data(unread or await _read(exchange.run, reader))
    while True:
        match event := parser.next_event():
            case h11.NEED_DATA:
                parser.receive_data(await _read(exchange.run, reader))
            case h11.Response() | h11.InformationalResponse(status_code=101):
                exchange.receive_head(event.status_code, event.headers)
            case h11.Data():
                exchange.body += event.data
            case h11.EndOfMessage():
                return parser.trailing_data[0]
            case h11.PAUSED:  # The connection has become a tunnel.
                exchange.body += parser.trailing_data[0]
                while len(exchange.body) < len(exchange.request_body):
                    exchange.body += await _read(exchange.run, reader)
                return b""


async def _read(run: Run, reader: asyncio.StreamReader) -> bytes:
    if run.chance(0.05):
        await run.pause()
    async with asyncio.timeout(STALL_S):
        data = await reader.read(1 << 18)
    if not data or run.chance(0.02):
        raise ConnectionError
    return data
