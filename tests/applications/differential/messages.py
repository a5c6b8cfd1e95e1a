"""Requests and responses, as the client and the application see them."""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

import brotli
import zstandard

Headers = dict[str, str]
"""Values by lowercase name."""
CONDITIONS = ("if-match", "if-modified-since", "if-none-match", "if-range", "if-unmodified-since")


@dataclass(frozen=True)
class Request:
    """A request to send.

    Attributes:
        has_length: Whether the client declares the length of `body`.
        interrupt_at: If set, the body is sent slowly and aborted once this file exists.
        acknowledge_at: A file to create when the first bytes of the response have been decoded.
    """

    method: str
    target: str
    headers: Headers
    body: bytes | None = field(default=None, repr=False)
    has_length: bool = True
    interrupt_at: Path | None = None
    acknowledge_at: Path | None = None

    @property
    def is_read(self) -> bool:
        return self.method in ("GET", "HEAD")

    def adding(self, headers: Headers) -> Request:
        return replace(self, headers=self.headers | headers)

    def without(self, *names: str) -> Request:
        return replace(self, headers={n: v for n, v in self.headers.items() if n not in names})

    def accepts(self, coding: str) -> bool:
        """Whether the request names this content coding with a weight above 0."""
        offers = (item.partition(";") for item in _split_list(self.headers, "accept-encoding"))
        return any(name == coding and weight != "q=0" for name, _, weight in offers)


@dataclass
class Response:
    """A received response. `error` is empty if the transfer was complete."""

    status: int = 0
    headers: Headers = field(default_factory=dict)
    interims: list[tuple[int, Headers]] = field(default_factory=list)
    error: str = ""
    encoded_body: bytearray = field(default_factory=bytearray, repr=False)

    @property
    def coding(self) -> str:
        return self.headers.get("content-encoding", "")

    @property
    def vary(self) -> set[str]:
        return set(_split_list(self.headers, "vary"))

    @cached_property
    def body(self) -> bytes:
        """The decoded body of the complete response."""
        return self.decode()

    def list_ranges(self) -> list[tuple[str, bytes]]:
        """Return the `Content-Range` and the decoded bytes of each part of a 206 response."""
        if "content-range" in self.headers:
            return [(self.headers["content-range"], self.body)]
        boundary = self.headers.get("content-type", "").partition("boundary=")[2].encode()
        pattern = rb"(?is)content-range: ([^\r]*).*?\r\n\r\n(.*?)\r\n--" + re.escape(boundary)
        return [(header.decode(), data) for header, data in re.findall(pattern, self.body)]

    def decode(self) -> bytes:
        """Decode the bytes that have arrived so far. Invalid input yields the error's text."""
        data = bytes(self.encoded_body)
        try:
            match self.coding:
                case "gzip" | "deflate":
                    return zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(data)
                case "br":
                    return bytes(brotli.Decompressor().process(data))
                case "zstd":
                    return zstandard.ZstdDecompressor().decompressobj().decompress(data)
        except (zlib.error, brotli.error, zstandard.ZstdError) as error:
            return str(error).encode()
        return data


@dataclass(frozen=True)
class Received:
    """A request in the application's log. `body_crc` is the CRC-32 of the bytes that it read."""

    method: str
    target: str
    headers: Headers
    body_crc: int


def combine(lines: Iterable[tuple[str, str]]) -> Headers:
    """Combine header lines. `Set-Cookie` lines stay distinct (RFC 9110 section 5.3)."""
    headers: Headers = {}
    for name, value in lines:
        name = name.lower()
        separator = "\n" if name == "set-cookie" else ", "
        headers[name] = headers[name] + separator + value if name in headers else value
    return headers


def _split_list(headers: Headers, name: str) -> list[str]:
    """Return the members of a comma-separated header, in lowercase."""
    return [item.strip().lower() for item in headers.get(name, "").split(",") if item.strip()]
