"""Value types for site options: hosts, path patterns, statuses, networks, rates and arrays.

This module only parses and formats values. The engine matches them against requests.
"""

from __future__ import annotations

import contextlib
import ipaddress
import re
from dataclasses import dataclass
from typing import Any, NamedTuple

from neuro.abi import constants
from neuro.config.value_types import (
    ITEMS_MAX,
    ORIGIN_OR_DIRECTORY,
    PUBLIC_URL,
    ArrayType,
    ValueType,
    describe_toml_type,
    directory_of,
)
from neuro.errors import UnitError
from neuro.util.units import unmap_network

Network = ipaddress.IPv4Network | ipaddress.IPv6Network

PATTERN_BYTES_MAX = 1_024
PATTERN_STARS_MAX = 8  # Bounds the matching cost: each `*` may be tried at every position.
_WEIGHT_MAX = 1_000
_HOST = re.compile(r"(\*\.)?([a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?\.)*[a-z0-9_]([a-z0-9_-]{0,61})?")
_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}", re.ASCII)
_HEADER_VALUE = re.compile(r"([!-~]([\t -~]*[!-~])?)?")
_PATTERN = re.compile(r"[/*][!-~]*")
_DOT_SEGMENT = re.compile(r"/(\.|%2e){1,2}(/|$)", re.IGNORECASE)
_PARAMETER = re.compile(r"[!-~]{1,128}")
_STATUS = re.compile(r"[1-5]xx|[1-5][0-9][0-9]")
_RATE = re.compile(r"([1-9][0-9]{0,8})/(s|m|h)")
_RATE_PERIOD_MS = {"s": 1_000, "m": 60_000, "h": 3_600_000}
_TARGET = re.compile(r"(https?://[A-Za-z0-9.:\[\]_-]+)?/[!-~]*")
_WEB_ORIGIN = re.compile(r"([a-z][a-z0-9+.-]{0,31})://(\[.*\]|[^:]+)(?::([1-9][0-9]{0,4}|\*))?")
DASHBOARD = "dashboard"
"""The origin that stands for the admin port of the node that serves the request."""
_DEFAULT_PORTS = {"http": "80", "https": "443"}


class OriginEntry(NamedTuple):
    """One origin server of a site. Its share of requests is proportional to `weight`."""

    url: str
    weight: int = 1  # 0 disables the origin.
    backup: bool = False  # A backup is used only while no other origin is available.
    fallback: str = ""  # The file of a directory that replaces missing pages.


class StatusRange(NamedTuple):
    """An inclusive range of HTTP status codes."""

    low: int
    high: int

    def __str__(self) -> str:
        return str(self.low) if self.low == self.high else f"{self.low // 100}xx"


class Rate(NamedTuple):
    """A rate limit of `events` per `period_ms` milliseconds."""

    events: int
    period_ms: int

    def __str__(self) -> str:
        unit = next(unit for unit, period in _RATE_PERIOD_MS.items() if period == self.period_ms)
        return f"{self.events}/{unit}"


@dataclass(frozen=True, slots=True)
class MapType(ValueType):
    """Value type for a TOML table. It is parsed into (name, value) pairs in file order."""

    value: ValueType | None = None

    def parse_toml(self, value: object) -> Any:
        if not isinstance(value, dict):
            raise UnitError(
                f"expected {self.expected}, found {describe_toml_type(value)}", text=str(value)
            )
        value_kind: Any = self.value
        return tuple(
            (self.parse(str(name)), value_kind.parse_toml(item)) for name, item in value.items()
        )


@dataclass(frozen=True, slots=True)
class OriginType(ValueType):
    """Value type for an `OriginEntry`: a URL, or a table with its attributes."""

    def parse_toml(self, value: object) -> Any:
        if value == DASHBOARD:
            return OriginEntry(DASHBOARD)
        if isinstance(value, str):
            return OriginEntry(ORIGIN_OR_DIRECTORY.parse(value))
        if not isinstance(value, dict):
            raise UnitError(
                f"expected {self.expected}, found {describe_toml_type(value)}", text=str(value)
            )
        unknown = [key for key in value if key not in OriginEntry._fields]
        if unknown:
            raise UnitError(
                f"unknown origin key `{unknown[0]}`: expected `url`, `weight` or `backup`, "
                "or `fallback` for a directory",
                text="",
            )
        weight = value.get("weight", 1)
        if type(weight) is not int or not 0 <= weight <= _WEIGHT_MAX:
            raise UnitError(
                f"invalid weight `{weight}`: expected an integer from 0 to {_WEIGHT_MAX}", text=""
            )
        backup = value.get("backup", False)
        if type(backup) is not bool:
            raise UnitError(
                f"invalid `backup` value `{backup}`: expected `true` or `false`", text=""
            )
        url = ORIGIN_OR_DIRECTORY.parse_toml(value.get("url", ""))
        return OriginEntry(url, weight, backup, _parse_fallback(url, value.get("fallback", "")))


def _parse_fallback(url: str, value: object) -> str:
    if value == "":
        return ""
    if directory_of(url) is None:
        raise UnitError(f"`fallback` requires a `file://` origin, found `{url}`", text="")
    if not isinstance(value, str) or not re.fullmatch(r"(/\w[\w.-]{0,254}){1,15}", value):
        raise UnitError(
            f"invalid `fallback` `{value}`: expected a path like `/index.html`", text=""
        )
    return value


def array(item: ValueType, *, plural: str, items_max: int = ITEMS_MAX) -> ValueType:
    """Return the value type for an array of `item`. `plural` names the items in messages."""
    return ArrayType(
        f"array of {plural}",
        f"an array of {plural}, each {item.expected}",
        f"[{item.metavar}, ...]",
        item.parse,
        lambda values: ", ".join(item.format(value) for value in values) or "none",
        item=item,
        items_max=items_max,
    )


def mapping(name: ValueType, value: ValueType, *, plural: str) -> ValueType:
    """Return the value type for a TOML table with `name` keys and `value` values."""
    return MapType(
        f"table of {plural}",
        f"a table of {plural}",
        "{NAME = VALUE}",
        name.parse,
        lambda pairs: ", ".join(f"{key} = {item}" for key, item in pairs) or "none",
        value=value,
    )


def _by_pattern(pattern: re.Pattern[str], expected: str) -> Any:
    def parse(text: str) -> str:
        if pattern.fullmatch(text) is None:
            raise UnitError(f"expected {expected}, found `{text}`", text=text)
        return text

    return parse


def _parse_host(text: str) -> str:
    host = text.lower().rstrip(".")
    if text == "*":
        return text
    if host.startswith("[") and host.endswith("]"):
        try:
            return f"[{ipaddress.IPv6Address(host[1:-1])}]"
        except ValueError:
            host = ""
    if len(host) > 253 or _HOST.fullmatch(host) is None:
        raise UnitError(
            f"invalid host `{text}`: expected `example.org`, `*.example.org` or `*` (all other "
            "hosts), without a port or scheme",
            text=text,
        )
    return host


def _parse_hosts(text: str) -> tuple[str, ...]:
    if text in ("", "none"):
        return ()
    return tuple(_parse_host(item.strip()) for item in text.split(","))


def _parse_web_origin(text: str) -> str:
    """Return an origin as browsers serialize it (RFC 6454 section 6.2)."""
    if text == "*":
        return text
    if match := _WEB_ORIGIN.fullmatch(text.lower()):
        scheme, host, port = match.groups()
        suffix = "" if port in (None, _DEFAULT_PORTS.get(scheme)) else f":{port}"
        # Firefox and Safari give each installation of an extension a random host.
        if host != "*" or scheme not in _DEFAULT_PORTS:
            with contextlib.suppress(UnicodeError, UnitError):
                encoded = host.encode("idna")
                # Python implements IDNA 2003, which maps some names to other domains.
                if host.isascii() or encoded.decode("idna") == host:
                    return f"{scheme}://{_parse_host(encoded.decode())}{suffix}"
    raise UnitError(
        f"invalid web origin `{text}`: expected a lone `*`, or `SCHEME://HOST[:PORT]` as browsers "
        "send it, in which `*` may stand for the subdomains (`https://*.example.org`) or the port",
        text=text,
    )


def _parse_pattern(text: str) -> str:
    if (
        len(text) > PATTERN_BYTES_MAX
        or _PATTERN.fullmatch(text) is None
        or text.count("*") > PATTERN_STARS_MAX
        or "?" in text
        or "#" in text
    ):
        raise UnitError(
            f"invalid path pattern `{text}`: it must start with `/` or `*`, contain at most "
            f"{PATTERN_STARS_MAX} `*` and have no query string, like `/static/*` or `*.css`",
            text=text,
        )
    if _DOT_SEGMENT.search(text):
        raise UnitError(
            f"path pattern `{text}` has a `.` or `..` segment, which is removed from requests "
            "before any rule applies; write the path without it",
            text=text,
        )
    return text


def _parse_status(text: str) -> StatusRange:
    if _STATUS.fullmatch(text) is None:
        raise UnitError(
            f"invalid status `{text}`: expected a status like `404` or a class like `4xx`",
            text=text,
        )
    if text.endswith("xx"):
        low = int(text[0]) * 100
        return StatusRange(low, low + 99)
    return StatusRange(int(text), int(text))


def _parse_networks(text: str) -> tuple[Network, ...]:
    if text in ("", "none"):
        return ()
    return tuple(_parse_network(item.strip()) for item in text.split(","))


def _parse_network(text: str) -> Network:
    try:
        return unmap_network(ipaddress.ip_network(text))
    except ValueError:
        try:
            wider = ipaddress.ip_network(text, strict=False)
        except ValueError:
            hint = "expected an IP address or a CIDR network, like `192.0.2.7` or `10.0.0.0/8`"
        else:
            hint = f"host bits are set; write `{unmap_network(wider)}`"
            if wider.network_address.is_unspecified and text.lower().startswith("::ffff:"):
                hint = "the prefix length is that of an IPv4 network; remove `::ffff:`"
        raise UnitError(f"invalid network `{text}`: {hint}", text=text) from None


def _parse_rate(text: str) -> Rate:
    match = _RATE.fullmatch(text)
    if match is None:
        raise UnitError(
            f"invalid rate `{text}`: expected a rate like `10/s`, `300/m` or `1000/h`", text=text
        )
    return Rate(int(match[1]), _RATE_PERIOD_MS[match[2]])


def _parse_country(text: str) -> str:
    if re.fullmatch(r"[A-Za-z]{2}", text) is None or text.upper() in ("UK", "EU"):
        expected = "the ISO 3166-1 code of one country, like `DE` or `GB`"
        raise UnitError(f"invalid country `{text}`: expected {expected}", text=text)
    return text.upper()


def _parse_asn(text: str) -> int:
    match = re.fullmatch(r"(?:AS)?([1-9][0-9]{0,9})", text)
    if match is None or int(match[1]) >= 1 << 32:
        raise UnitError(f"invalid AS number `{text}`: expected one like `64496`", text=text)
    return int(match[1])


def _format_origin(entry: OriginEntry) -> str:
    notes = [f"weight {entry.weight}"] if entry.weight != 1 else []
    notes += ["backup"] if entry.backup else []
    notes += [f"fallback {entry.fallback}"] if entry.fallback else []
    return f"{entry.url} ({', '.join(notes)})" if notes else entry.url


@dataclass(frozen=True, slots=True)
class StatusType(ValueType):
    """Value type for a `StatusRange`: a status code such as 404, or a class such as `"4xx"`."""

    def parse_toml(self, value: object) -> Any:
        if type(value) is int:
            return self.parse(str(value))
        if isinstance(value, str):
            return self.parse(value)
        raise UnitError(
            f"expected {self.expected}, found {describe_toml_type(value)}", text=str(value)
        )


HOST_PATTERN = ValueType("host", "a host like `example.org`", "HOST", _parse_host, str)
HOST_PATTERNS = ValueType(
    "hosts",
    "hosts like `objects.example.org,localhost`",
    "HOST,...",
    _parse_hosts,
    lambda hosts: ",".join(hosts) or "none",
    is_list=True,
)
ORIGIN = OriginType(
    "origin",
    "`http://HOST[:PORT]`, `unix:/PATH`, `file:///PATH`, `dashboard` or "
    "`{ url = ..., weight = ..., backup = ... }`",
    "URL",
    ORIGIN_OR_DIRECTORY.parse,
    _format_origin,
)
PATH_PATTERN = ValueType(
    "path pattern", "a pattern like `/static/*`", "PATTERN", _parse_pattern, str
)
STATUS = StatusType("status", "a status like 404 or `4xx`", "STATUS", _parse_status, str)
NETWORK = ValueType("network", "a network like `10.0.0.0/8`", "NETWORK", _parse_network, str)
NETWORKS = ValueType(
    "networks",
    "networks like `127.0.0.1,10.0.0.0/8`",
    "NETWORK,...",
    _parse_networks,
    lambda networks: ",".join(map(str, networks)) or "none",
    is_list=True,
)
COUNTRY = ValueType("country", "a country code like `DE`", "CODE", _parse_country, str)
ASN = ValueType("AS number", "a number like 64496", "N", _parse_asn, str, takes_numbers=True)
RATE = ValueType("rate", "a rate like `10/s`", "RATE", _parse_rate, str)
HEADER_NAME = ValueType(
    "header name",
    "a header name",
    "NAME",
    _by_pattern(_TOKEN, "a header name of letters, digits and `-`"),
    str,
)
HEADER_VALUE = ValueType(
    "header value",
    "a string of printable ASCII",
    "TEXT",
    _by_pattern(_HEADER_VALUE, "printable ASCII without leading or trailing spaces"),
    str,
)
METHOD = ValueType(
    "method",
    "a method like `POST`",
    "METHOD",
    _by_pattern(re.compile(r"[A-Z][A-Z_-]{0,31}"), "a method in upper case, like `POST`"),
    str,
)
BODY_TEXT = ValueType(
    "string",
    "a string",
    "TEXT",
    _by_pattern(re.compile(r".{0,16384}", re.DOTALL), "at most 16384 characters"),
    repr,
)
PARAMETER = ValueType(
    "query parameter",
    "a parameter name, in which `*` matches any characters",
    "NAME",
    _by_pattern(_PARAMETER, "a query parameter name as it appears in the URL"),
    str,
)
COOKIE_NAME = ValueType(
    "cookie", "a cookie name", "NAME", _by_pattern(_TOKEN, "a cookie name"), str
)
TARGET = ValueType(
    "path or URL",
    "a path or URL, in which `$1` is what the first `*` matched",
    "TARGET",
    _by_pattern(_TARGET, "a path like `/new/$1` or a URL like `https://example.org/$1`"),
    str,
)
BUCKET_NAME = ValueType(
    "name",
    "the name of a bucket or region",
    "NAME",
    _by_pattern(re.compile(r"\w[\w.-]{0,254}", re.ASCII), "letters, digits, `.`, `_` and `-`"),
    str,
)
_KEY_SEGMENT = r"(?!\.\.?(?:/|$))[^\x00-\x1f\x7f/\\%?]{1,255}"
KEY_PREFIX = ValueType(
    "key prefix",
    "a prefix like `www/`",
    "PREFIX",
    _by_pattern(re.compile(f"(?:{_KEY_SEGMENT}/)*"), "a prefix like `www/`, with its final slash"),
    str,
)
OBJECT_KEY = ValueType(
    "object key",
    "a key like `index.html`",
    "KEY",
    _by_pattern(re.compile(f"|{_KEY_SEGMENT}(?:/{_KEY_SEGMENT})*"), "a key like `index.html`"),
    str,
)
BASE_PATH = ValueType(
    "path",
    "a path like `/bucket`",
    "PATH",
    _by_pattern(
        re.compile(
            r"(?=.{,1024}$)(/(?!\.\.?(/|$))([\w.~!&'()+,=:@-]|%[0-9A-Fa-f]{2})+)+", re.ASCII
        ),
        "a path like `/bucket`, without a trailing slash, a query, variables or `..`",
    ),
    str,
)
CORS_ORIGIN = ValueType(
    "web origin",
    "`https://app.example.org`, `https://*.example.org`, or `*`",
    "ORIGIN",
    _parse_web_origin,
    str,
)
MEDIA_TYPE = ValueType(
    "media type",
    "a media type like `text/html` or `text/*`",
    "TYPE",
    _by_pattern(re.compile(r"[a-z0-9.+-]+/(\*|[a-z0-9.+-]+)"), "a media type in lower case"),
    str,
)

LOCAL_HOSTS = tuple(host.decode() for host in constants.LOCAL_HOSTS)
"""The hosts that stand for a site's `public_url`."""


def _parse_site_url(text: str) -> str:
    """Return a public URL as it starts a cache key, or an empty string."""
    if not text:
        return ""
    url: str = PUBLIC_URL.parse(text)
    return url.removesuffix(":443" if url.startswith("https:") else ":80")


SITE_URL = ValueType("URL", "a URL like `https://example.org`", "URL", _parse_site_url, str)
