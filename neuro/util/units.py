"""Parsing and formatting of sizes, counts, durations and network addresses.

The grammar is strict, because a size that is misread by a factor of 1,000 is hard to debug.
`256mb`, `5 min` and `1e3` are rejected with an example of a valid form. `4G` means 4 GiB, as in
nginx, Varnish, systemd and the JVM.
"""

from __future__ import annotations

import ipaddress
import re
from ipaddress import IPv4Network, IPv6Network
from typing import NamedTuple

from neuro.errors import UnitError

_SIZE_BYTES = {
    "B": 1,
    "KiB": 1 << 10,
    "MiB": 1 << 20,
    "GiB": 1 << 30,
    "TiB": 1 << 40,
    "kB": 10**3,
    "KB": 10**3,
    "MB": 10**6,
    "GB": 10**9,
    "TB": 10**12,
    **{
        name: 1 << 10 * power
        for power, letter in enumerate("KMGT", start=1)
        for name in (letter, letter.lower(), f"{letter}i")
    },
}
_BINARY_UNITS = ("TiB", "GiB", "MiB", "KiB")
_DURATION_MS = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_AMOUNT = re.compile(r"(0|[1-9][0-9]{0,17})([A-Za-z]*)", re.ASCII)
_DURATION_PART = re.compile(r"(0|[1-9][0-9]{0,11})(ms|s|m|h|d)", re.ASCII)
_HOST_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,252})", re.ASCII)
_PORT_MAX = 65_535


class Address(NamedTuple):
    """A host name or IP address with a TCP port."""

    host: str
    port: int

    def __str__(self) -> str:
        return format_address(self.host, self.port)

    @property
    def is_loopback(self) -> bool:
        """Whether the host is a loopback IP address or `localhost`."""
        if self.host == "localhost":
            return True
        try:
            return ipaddress.ip_address(unmap_ipv4(self.host)).is_loopback
        except ValueError:
            return False


def to_destination(listener: Address) -> Address:
    """Return the address that reaches a listener from this host."""
    is_wildcard = listener.host in ("0.0.0.0", "::")  # noqa: S104
    return Address("127.0.0.1", listener.port) if is_wildcard else listener


def parse_size_bytes(text: str) -> int:
    """Parse a size such as `256MiB`, `256M`, `10MB`, `4096B` or `4096` to bytes.

    Raises:
        UnitError: The text is not an integer with a known unit.
    """
    match = _AMOUNT.fullmatch(text)
    factor = _SIZE_BYTES.get(match[2] or "B") if match else None
    if match is None or factor is None:
        raise UnitError(
            f"`{text}` is not a size: expected an integer and a unit, such as `256MiB`, `64KiB` "
            "or `10MB`",
            text=text,
        )
    return int(match[1]) * factor


def format_size_bytes(size_bytes: int) -> str:
    """Format a size exactly, in the largest binary unit that divides it, such as `256MiB`."""
    if size_bytes:
        for unit in _BINARY_UNITS:
            count, rest = divmod(size_bytes, _SIZE_BYTES[unit])
            if rest == 0:
                return f"{count}{unit}"
    return f"{size_bytes}B"


def format_size_rounded(size_bytes: float) -> str:
    """Format a size for display with about three digits, such as `1.5 GiB`. Not parseable."""
    for unit in _BINARY_UNITS:
        if size_bytes >= _SIZE_BYTES[unit]:
            rounded = float(f"{size_bytes / _SIZE_BYTES[unit]:.3g}")
            return f"{rounded:g} {unit}"  # 1000, not 1e+03
    return f"{size_bytes:.0f} B"


def format_count(count: int, noun: str, plural: str = "") -> str:
    """Format a count with its noun, as in `1 page` or `1,200 pages`.

    `plural` is needed only if it is not the noun with an `s`.
    """
    return f"1 {noun}" if count == 1 else f"{count:,} {plural or noun + 's'}"


def parse_duration_ms(text: str) -> int:
    """Parse a duration such as `10s`, `250ms` or `1h30m` to milliseconds. Only `0` needs no unit.

    Raises:
        UnitError: A unit is unknown or repeated, or the units are not in descending order.
    """
    total_ms = 0
    position = 0
    last_factor = None
    while position < len(text):
        match = _DURATION_PART.match(text, position)
        factor = _DURATION_MS[match[2]] if match else 0
        if match is None or (last_factor is not None and factor >= last_factor):
            break
        total_ms += int(match[1]) * factor
        last_factor = factor
        position = match.end()
    if text == "0":
        return 0
    if not text or position != len(text):
        raise UnitError(
            f"`{text}` is not a duration: expected an integer and a unit (`ms`, `s`, `m`, `h`, "
            "`d`), such as `10s` or `1h30m`",
            text=text,
        )
    return total_ms


def format_age(seconds: float) -> str:
    """Format a duration in its largest unit that gives at least 2, such as `90s` or `3h`."""
    for unit, size_s in (("d", 86_400), ("h", 3_600), ("m", 60)):
        if seconds >= 2 * size_s:
            return f"{seconds // size_s:.0f}{unit}"
    return f"{seconds:.0f}s"


def format_duration_ms(duration_ms: int) -> str:
    """Format milliseconds exactly, such as `1h30m`, the inverse of `parse_duration_ms`."""
    parts = []
    rest = duration_ms
    for unit in ("d", "h", "m", "s", "ms"):
        count, rest = divmod(rest, _DURATION_MS[unit])
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts) or "0s"


def parse_address(text: str) -> Address:
    """Parse an address such as `127.0.0.1:8080`, `[::1]:8080` or `localhost:8080`.

    Port 0 lets the kernel choose.

    Raises:
        UnitError: The port is missing or above 65535, or the host is invalid.
    """
    host, colon, port_text = text.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    if bracketed:
        host = host[1:-1]
    is_valid = bool(colon) and re.fullmatch(r"[0-9]{1,5}", port_text, re.ASCII) is not None
    if is_valid and int(port_text) <= _PORT_MAX and _is_host(host, bracketed):
        return Address(host, int(port_text))
    raise UnitError(
        f"`{text}` is not an address: expected `HOST:PORT`, such as `127.0.0.1:8080` or "
        "`[::1]:8080`",
        text=text,
    )


def complete_address(text: str) -> Address:
    """Parse a destination leniently, also accepting a bare port or an `http://` URL.

    `:8080` and `8080` mean `127.0.0.1:8080`.

    Raises:
        UnitError: The text is not a valid address in any of these forms.
    """
    short = text.removeprefix("http://").removesuffix("/")
    if re.fullmatch(r":?[0-9]{1,5}", short, re.ASCII):
        short = f"127.0.0.1:{short.removeprefix(':')}"
    try:
        return parse_address(short)
    except UnitError:
        return parse_address(text)


def unmap_ipv4(host: str) -> str:
    """Return `192.0.2.1` for `::ffff:192.0.2.1`, as a dual-stack socket reports an IPv4 client."""
    return host.removeprefix("::ffff:") if "." in host else host


def unmap_network(network: IPv4Network | IPv6Network) -> IPv4Network | IPv6Network:
    """Return `192.0.2.0/24` for `::ffff:192.0.2.0/120`, and any other network unchanged.

    The engine knows an IPv4 client only by its IPv4 address (RFC 4291 section 2.5.5.2).
    """
    if isinstance(network, IPv4Network) or (first := network.network_address.ipv4_mapped) is None:
        return network
    return IPv4Network((first, network.prefixlen - (ipaddress.IPV6LENGTH - ipaddress.IPV4LENGTH)))


def format_address(host: str, port: int) -> str:
    """Format a host and port as `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _is_host(host: str, bracketed: bool) -> bool:
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        looks_numeric = host.replace(".", "").isdigit()
        return not bracketed and not looks_numeric and _HOST_NAME.fullmatch(host) is not None
    return (version == 6) == bracketed
