"""DNS wire format: constants, names and EDNS.

Messages are packed by hand, because a library takes 25 to 70 times as long per response.

Source: RFC 1035; RFC 6891 (EDNS); RFC 7871 (client subnet).
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

A, NS, SOA, HINFO, TXT, AAAA, OPT, IXFR, AXFR, ANY = 1, 2, 6, 13, 16, 28, 41, 251, 252, 255
NOERROR, FORMERR, SERVFAIL, NOTIMP, REFUSED, BADVERS = 0, 1, 2, 4, 5, 16
INTERNET: Final = 1
RESPONSE, OPCODE, AUTHORITATIVE, TRUNCATED, RECURSE = 0x8000, 0x7800, 0x0400, 0x0200, 0x0100
CLIENT_SUBNET: Final = 8
HEADER: Final = struct.Struct("!6H")
TYPE_AND_CLASS: Final = struct.Struct("!HH")
RECORD: Final = struct.Struct("!HHIH")
"""Fixed fields that follow a record's name: type, class, TTL and data length."""
PLAIN_BYTES_MAX: Final = 512
NAME_BYTES_MAX: Final = 255
LABEL_BYTES_MAX: Final = 63
POINTER: Final = 0xC000
_DNSSEC_OK: Final = 0x8000
_SUBNET: Final = struct.Struct("!HBB")
_ADDRESS_BYTES: Final = {1: 4, 2: 16}


class Edns(NamedTuple):
    """Parsed OPT record of a query. `subnet` is the raw client subnet option, or empty."""

    udp_payload_bytes: int
    status: int
    """`BADVERS`, `FORMERR` for a malformed option, or 0."""
    flags: int
    subnet: bytes


def pack_name(name: str) -> bytes:
    """Encode a domain name in DNS wire format, without compression."""
    labels = (label.encode("ascii") for label in name.split(".") if label)
    return b"".join(bytes((len(label),)) + label for label in labels) + b"\0"


def read_edns(additional: bytes, count: int) -> Edns | None:
    """Parse the OPT record in a query's additional section. Return None if there is none.

    Args:
        additional: Raw additional section.
        count: Number of records in it.

    Raises:
        ValueError, IndexError, struct.error: The section is malformed.
    """
    found, at = None, 0
    for _ in range(count):
        start = at
        while 0 < additional[at] <= LABEL_BYTES_MAX:
            at += additional[at] + 1
        at += 2 if additional[at] else 1
        kind, udp_payload_bytes, ttl, length = RECORD.unpack_from(additional, at)
        at += RECORD.size + length
        if at > len(additional):
            raise ValueError("truncated DNS record")
        if kind == OPT:
            if found is not None or additional[start]:
                raise ValueError("expected at most one OPT record, with the root name")
            status, subnet = BADVERS if ttl >> 16 & 0xFF else NOERROR, b""
            try:
                subnet = b"" if status else _find_subnet(additional[at - length : at])
            except ValueError, struct.error:
                status = FORMERR
            found = Edns(max(udp_payload_bytes, PLAIN_BYTES_MAX), status, ttl & _DNSSEC_OK, subnet)
    return found


def _find_subnet(options: bytes) -> bytes:
    subnet = b""
    while options:
        code, length = TYPE_AND_CLASS.unpack_from(options)
        data, options = options[4 : 4 + length], options[4 + length :]
        if len(data) < length:
            raise ValueError("truncated EDNS option")
        if code == CLIENT_SUBNET:
            family, bits, scope = _SUBNET.unpack_from(data)
            is_complete = (
                bits <= 8 * _ADDRESS_BYTES.get(family, -1) and length == 4 + (bits + 7) // 8
            )
            if subnet or scope or not is_complete or (bits % 8 and data[-1] & 0xFF >> bits % 8):
                raise ValueError("invalid EDNS Client Subnet option")
            subnet = data
    return subnet


def unpack_subnet_address(subnet: bytes) -> bytes:
    """Return the packed network address of an EDNS Client Subnet option, padded with zeros."""
    return subnet[4:].ljust(_ADDRESS_BYTES[subnet[1]], b"\0")
