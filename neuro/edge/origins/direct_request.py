"""One request to an origin without the engine, for the checks that also run without a node."""

from __future__ import annotations

import asyncio
import os
import ssl
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import httptools

from neuro.abi import calls
from neuro.engine.http.headers import Headers

if TYPE_CHECKING:
    from neuro.engine.settings import OriginSettings

_READ_BYTES: Final = 65_536
_HEADERS_TOO_LARGE: Final = "the response headers are too large"


class DirectResponse:
    """An origin's response. The methods that start with `on_` are callbacks of httptools."""

    def __init__(self) -> None:
        self.status = 0
        """0 until the headers of the final response are complete."""
        self.headers = Headers()
        self.body = bytearray()
        self.is_complete = False
        self._lines: list[tuple[bytes, bytes]] = []
        self._parser = httptools.HttpResponseParser(self)

    @property
    def pending_line_count(self) -> int:
        """The lines so far of headers that are incomplete, or of trailers."""
        return len(self._lines)

    def feed(self, data: bytes) -> None:
        """Parse the next bytes. Raises OSError."""
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            if not self.is_complete:
                raise OSError(f"invalid HTTP response: {error}") from error

    def on_header(self, name: bytes, value: bytes) -> None:
        self._lines.append((name, value.strip()))

    def on_headers_complete(self) -> None:
        if not self.status and self._parser.get_status_code() >= HTTPStatus.OK:
            self.status = self._parser.get_status_code()
            self.headers = Headers(self._lines)
        self._lines = []

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.is_complete = self.status != 0


async def send_directly(origin: OriginSettings, request: bytes, bytes_max: int) -> DirectResponse:
    """Send a serialized request on a new connection. The caller must limit the time.

    Args:
        bytes_max: Reading ends after about this many bytes, which truncates the body.

    Raises:
        OSError: The connection has failed, or the response is invalid.
    """
    reader, writer = await _connect(origin)
    try:
        if origin.is_tls:
            _verify_like_the_engine(writer.get_extra_info("ssl_object"), origin)
        writer.write(request)
        return await _read_response(reader, origin, bytes_max)
    finally:
        writer.transport.abort()


async def _connect(origin: OriginSettings) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    if origin.socket is not None:
        if reason := await asyncio.to_thread(origin.socket.find_error):
            raise OSError(reason)
        return await asyncio.open_unix_connection(origin.socket.path)
    if not origin.is_tls:
        return await asyncio.open_connection(origin.host, origin.port)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ciphers("DEFAULT:@SECLEVEL=1")  # The engine judges the keys' strength.
    return await asyncio.open_connection(
        origin.host, origin.port, ssl=context, server_hostname=origin.server_name
    )


def _verify_like_the_engine(tls: ssl.SSLObject, origin: OriginSettings) -> None:
    """Raise `ssl.SSLError` unless the engine would trust the origin's certificate."""
    chain = tls.get_unverified_chain()
    name = origin.server_name.encode("idna")
    file = os.fsencode(origin.tls_ca_file) if origin.tls_ca_file else None
    if (reason := calls.find_origin_distrust(chain, name, file)) is not None:
        raise ssl.SSLError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {reason.decode()}")


async def _read_response(
    reader: asyncio.StreamReader, origin: OriginSettings, bytes_max: int
) -> DirectResponse:
    response = DirectResponse()
    read_bytes = 0
    while not response.is_complete and read_bytes < bytes_max:
        data = await reader.read(_READ_BYTES)
        if not data:
            break
        read_bytes += len(data)
        response.feed(data)
        if response.pending_line_count > origin.response_header_count_max:
            raise OSError(_HEADERS_TOO_LARGE)
    if not response.status:
        raise OSError("the response has no complete headers")
    has_too_many = len(response.headers) > origin.response_header_count_max
    if has_too_many or len(response.headers.to_bytes()) > origin.response_head_bytes_max:
        raise OSError(_HEADERS_TOO_LARGE)
    return response
