"""Decoding of the engine's access records and request texts. This module does no I/O."""

from __future__ import annotations

import ipaddress
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi.constants import ACCESS_TEXT, BUILT_IN_REASONS

if TYPE_CHECKING:
    from collections.abc import Iterator

_TEXT: Final = ACCESS_TEXT.select(
    "serial",
    "received_us",
    "length",
    "target_length",
    "authority_length",
    "referer_length",
    "agent_length",
    "method_length",
    "minor_version",
    "client_family",
    "client_address",
)
SYNTHETIC_REASONS: Final = (
    *(reason.decode() for reason in BUILT_IN_REASONS),
    *("access", "method-denied", "rate-limited", "client-denied", "client-throttled"),
    *("https-redirect", "redirect", "preflight", "password", "body-too-large", "fixed-response"),
    *("signature-missing", "signature-malformed", "signature-wrong", "signature-expired"),
    *("path-traversal", "no-route", "challenge"),
)
"""Why the engine responded itself. Its access records hold an index into this tuple."""


class _Text(NamedTuple):
    received_us: int
    address: bytes
    protocol: int
    method: bytes
    target: bytes
    authority: bytes
    referer: bytes
    agent: bytes
    selecting: bytes = b""


def format_client(packed: bytes) -> str:
    """Format a packed IP address; empty if there is none."""
    return str(ipaddress.ip_address(packed)) if packed else ""


def read_texts(data: bytes) -> Iterator[tuple[int, _Text]]:
    """Decode `nc_access_text` records, and yield each with its serial number."""
    position = 0
    while position < len(data):
        head = _TEXT.unpack_from(data, position)
        serial, received_us, length, *lengths = head[:8]
        protocol, family, address = head[8:]
        parts = []
        at = position + _TEXT.size
        # The method's length is last in the record, but its text comes first.
        for size in (lengths[4], *lengths[:4]):
            parts.append(data[at : at + size])
            at += size
        method, target, authority, referer, agent = parts
        yield (
            serial,
            _Text(
                received_us,
                address[: 4 if family == 4 else 16],
                protocol,
                method,
                target,
                authority,
                referer,
                agent,
                data[at : position + length],
            ),
        )
        position += length


def anonymize_client(address: str, mode: str) -> str:
    """Return as much of a client IP address as `mode` allows in the request history.

    `full` keeps the address, `network` keeps only its /24 or /48, and `none` gives an empty string.
    """
    if mode == "full" or not address:
        return address
    if mode == "none":
        return ""
    prefix = 48 if ":" in address else 24
    return str(ipaddress.ip_network((address, prefix), strict=False).network_address)
