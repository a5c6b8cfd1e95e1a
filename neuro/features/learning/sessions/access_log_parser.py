"""Parser for the access logs of nginx, Apache, Caddy and NeuroCache.

It reads Common and Combined Log Format, with or without a leading virtual host, and JSON lines,
from a binary stream that may be gzipped. Invalid lines are counted and skipped, since real logs
contain port scans and truncated lines.

Source: Apache HTTP Server, mod_log_config; nginx, ngx_http_log_module; Caddy, "Log format".
"""

from __future__ import annotations

import gzip
import json
import re
import zlib
from datetime import UTC, datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any, BinaryIO, Final, NamedTuple, cast

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

LINE_BYTES_MAX: Final = 65_536
"""The longest access log line that is parsed. Servers limit headers to 8 to 32 KiB, and escaping
adds to that.
"""
URL_LENGTH_MAX: Final = 8_192
"""The longest URL that is accepted from an access log. Longer URLs are attacks or carry data, and
are never requested twice.
"""
TIME_MAX_S: Final = 1 << 33
SIZE_BYTES_MAX: Final = 1 << 40
"""The largest response size that is accepted from an access log. A larger value is corrupt, and
would dominate all statistics.
"""
_CHUNK_BYTES: Final = 262_144
_GZIP_MAGIC: Final = b"\x1f\x8b"

_LINE: Final = re.compile(
    r"""
    (?P<names> [^\[\]"]{1,1024} ) [ ]
    \[ (?P<time> [^\]]{1,40} ) \] [ ]
    " (?P<request> [^"\\]* (?: \\. [^"\\]* )* ) " [ ]
    (?P<status> [0-9]{3} ) [ ]
    (?P<size> [0-9]{1,18} | - )
    (?: [ ] " (?P<referer> [^"\\]* (?: \\. [^"\\]* )* ) "
        [ ] " (?P<agent> [^"\\]* (?: \\. [^"\\]* )* ) " )?
    (?: [ ] [A-Z-]+ [ ] [^ ]+ [ ] [0-9]+ \. [0-9]{6} [ ] (?P<host> [^ "]+ )  # our own
        (?= [ ] causes= | $ ) )?
    (?: [ ] | $ )
    """,
    re.VERBOSE,
)
_METHOD: Final = re.compile(r"[A-Z][A-Z-]{0,31}")
_ESCAPE: Final = re.compile(r"\\(?:x([0-9A-Fa-f]{2})|(.))")
_ABSOLUTE: Final = re.compile(r"https?://([^/?#]*)([^#]*)", re.IGNORECASE)
_BOT: Final = re.compile(r"bot|crawl|spider|slurp|https?:", re.IGNORECASE)
_MONTHS: Final = {
    name: number
    for number, name in enumerate(
        ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"), 1
    )
}

_JSON_NAMES: Final[Mapping[str, tuple[str, ...]]] = {
    "client": ("client", "remote_addr", "client_ip", "remote_ip"),
    "time": ("ts", "msec", "time_iso8601", "time_local", "time", "timestamp", "@timestamp"),
    "host": ("host", "http_host", "server_name"),
    "method": ("method", "request_method"),
    "url": ("target", "request_uri", "uri", "url"),
    "status": ("status",),
    "size": ("bytes", "body_bytes_sent", "bytes_sent", "size"),
    "referer": ("referer", "http_referer"),
    "agent": ("user_agent", "http_user_agent"),
}
"""The keys under which a JSON access log may have each field of a request: NeuroCache's own, then
nginx's variable names and Caddy's.
"""


class AccessRecord(NamedTuple):
    """One request parsed from an access log.

    Strings are unescaped, and non-ASCII characters represent bytes (Latin-1).
    """

    client: str  # Address, host name or hash; empty if not logged.
    time_s: float  # Unix time; most servers log the end of the response.
    method: str
    host: str  # Lowercase; empty if not logged.
    url: str  # Path and query.
    status: int
    size_bytes: int  # Body bytes sent; 0 if the log has `-`.
    referer: str
    agent: str


class AccessLogReader:
    """Single-use iterator over the records of an access log stream, in log order.

    `lines` and `bad_lines` count the input read so far. `damage` is the error that ended a
    compressed log early, or empty.
    """

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._last_time_text = ""
        self._last_time_s = 0.0
        self.lines = 0
        self.bad_lines = 0
        self.damage = ""

    def __iter__(self) -> Iterator[AccessRecord]:
        for line in self._read_lines():
            if not line or line.isspace():
                continue
            self.lines += 1
            try:
                yield self._parse(line)
            except ValueError, OverflowError, RecursionError:
                self.bad_lines += 1

    def _read_lines(self) -> Iterator[bytes]:
        """Yield lines without terminators, truncating overlong ones so that they fail to parse."""
        rest = b""
        is_skipping = False
        for chunk in self._read_chunks():
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                if not is_skipping:
                    yield line[: LINE_BYTES_MAX + 1]
                is_skipping = False
            if len(rest) > LINE_BYTES_MAX:
                if not is_skipping:
                    yield rest[: LINE_BYTES_MAX + 1]
                is_skipping = True
                rest = b""
        if not is_skipping:
            yield rest

    def _read_chunks(self) -> Iterator[bytes]:
        chunk = self._stream.read(_CHUNK_BYTES)
        if chunk.startswith(_GZIP_MAGIC):
            yield from self._decompress_chunks(chunk)
            return
        while chunk:
            yield chunk
            chunk = self._stream.read(_CHUNK_BYTES)

    def _decompress_chunks(self, start: bytes) -> Iterator[bytes]:
        stream = cast("BinaryIO", _PrefixedStream(start, self._stream))
        try:
            with gzip.GzipFile(fileobj=stream) as unpacked:
                while chunk := unpacked.read(_CHUNK_BYTES):
                    yield chunk
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            self.damage = str(error)

    def _parse(self, line: bytes) -> AccessRecord:
        """Parse one log line. Raises ValueError if it is not a valid request record."""
        if len(line) > LINE_BYTES_MAX:
            raise ValueError("line too long")
        if line.startswith(b"{"):
            return self._parse_json(json.loads(line))
        found = _LINE.match(line.decode("latin-1").strip())
        if found is None:
            raise ValueError("the line is not in Common or Combined Log Format")
        names, time, request, status, size, referer, agent, own_host = found.groups()
        host, client = _split_names(names)
        method, url = _split_request(_unescape(request))
        return _normalize(
            AccessRecord(
                client,
                self._read_time(time),
                method,
                own_host or host,
                url,
                int(status),
                0 if size == "-" else int(size),
                _unescape(referer or ""),
                _unescape(agent or ""),
            )
        )

    def _parse_json(self, fields: dict[str, Any]) -> AccessRecord:
        request = fields.get("request")
        if isinstance(request, dict):  # Caddy
            fields = {**fields, **request, **_read_headers(request.get("headers"))}
        found = {name: _find_value(fields, keys) for name, keys in _JSON_NAMES.items()}
        method, url = str(found["method"]), str(found["url"])
        if isinstance(request, str):  # The complete request line (nginx's $request).
            method, url = _split_request(request)
        time = found["time"]
        return _normalize(
            AccessRecord(
                str(found["client"]),
                self._read_time(time) if isinstance(time, str) else time,
                method,
                str(found["host"]),
                url,
                int(found["status"]),
                int(found["size"] or 0),
                str(found["referer"]),
                str(found["agent"]),
            )
        )

    def _read_time(self, text: str) -> float:
        """Convert the timestamp of a log line to Unix time. Consecutive lines often have the same
        one, so the last result is cached.
        """
        if text != self._last_time_text:
            self._last_time_s = _parse_time(text)
            self._last_time_text = text
        return self._last_time_s


class _PrefixedStream:
    """A stream that first returns the bytes that were already read from a non-seekable stream, and
    then the rest of it. This allows detecting gzip by its first bytes.
    """

    def __init__(self, start: bytes, stream: BinaryIO) -> None:
        self._start = start
        self._stream = stream

    def read(self, size: int = -1) -> bytes:
        if not self._start:
            return self._stream.read(size)
        size = len(self._start) if size < 0 else size
        taken = self._start[:size]
        self._start = self._start[size:]
        return taken


def _parse_time(text: str) -> float:
    """Parse `10/Oct/2000:13:55:36 -0700`, RFC 3339 or Unix time."""
    if text[2:3] == "/":
        return _parse_common_log_time(text)
    if text[4:5] == "-":
        parsed = datetime.fromisoformat(text)
        if parsed.tzinfo is None:
            parsed = parsed.replace(tzinfo=UTC)
        return parsed.timestamp()
    return float(text)


def _parse_common_log_time(text: str) -> float:
    """Parse `10/Oct/2000:13:55:36 -0700`. Without the offset, the time is in UTC."""
    sign = -1 if text[21:22] == "-" else 1
    offset = timedelta(hours=int(text[22:24] or 0), minutes=int(text[24:26] or 0))
    parsed = datetime(
        day=int(text[:2]),
        month=_MONTHS.get(text[3:6], 0),
        year=int(text[7:11]),
        hour=int(text[12:14]),
        minute=int(text[15:17]),
        second=min(int(text[18:20]), 59),  # Clamp a leap second.
        tzinfo=timezone(sign * offset),
    )
    return parsed.timestamp()


def _normalize(record: AccessRecord) -> AccessRecord:
    """Normalize a parsed access log record: split an absolute URL into host and path, lowercase the
    host, and replace `-` by an empty string. Raises ValueError for impossible values.
    """
    host, url = record.host, record.url
    absolute = _ABSOLUTE.match(url)
    if absolute is not None:  # Absolute form, RFC 9112 section 3.2.2.
        host, url = absolute[1], absolute[2] or "/"
    if not _METHOD.fullmatch(record.method) or not url.startswith("/") or len(url) > URL_LENGTH_MAX:
        raise ValueError("invalid method or URL")
    if not 0 <= record.time_s < TIME_MAX_S:  # Also rejects NaN.
        raise ValueError("timestamp out of range")
    if not 100 <= record.status <= 999 or not 0 <= record.size_bytes <= SIZE_BYTES_MAX:
        raise ValueError("status or size out of range")
    return AccessRecord(
        _undash(record.client),
        float(record.time_s),
        record.method,
        _undash(host).lower(),
        url,
        record.status,
        record.size_bytes,
        _undash(record.referer),
        _undash(record.agent),
    )


def is_bot(agent: str) -> bool:
    """Whether a `User-Agent` is that of a bot, whose requests are not used for training.

    This follows the engine's test in prefetch_training_flags.zig, except that an empty value is not
    a bot, because many logs do not record the header.
    """
    return _BOT.search(agent) is not None


def _undash(text: str) -> str:
    return "" if text == "-" else text


def _find_value(fields: dict[str, Any], keys: tuple[str, ...]) -> Any:
    """Return the value of the first of `keys` that is a string or a number in a JSON log line, or
    "" if there is none.
    """
    for key in keys:
        value = fields.get(key)
        if isinstance(value, str | int | float):
            return value
    return ""


def _read_headers(headers: object) -> dict[str, Any]:
    """Extract the referrer and user agent from Caddy's `{"Name": ["value", ...]}`."""
    found = {}
    if isinstance(headers, dict):
        for name, key in (("Referer", "referer"), ("User-Agent", "user_agent")):
            values = headers.get(name)
            if isinstance(values, list) and values:
                found[key] = values[0]
    return found


def _split_names(text: str) -> tuple[str, str]:
    """Return the virtual host and the client from the start of a Common Log Format line, `[host]
    client ident user`. The host is optional, and the user may contain spaces.
    """
    names = text.split(" ")
    if len(names) >= 4 and names[2] == "-" and names[1] != "-":
        return names[0], names[1]
    return "", names[0]


def _split_request(line: str) -> tuple[str, str]:
    """Return the method and URL of a request line, whose HTTP version is optional."""
    method, _, rest = line.partition(" ")
    url, _, version = rest.rpartition(" ")
    return method, url if version.startswith("HTTP/") else rest


def _unescape(text: str) -> str:
    if "\\" not in text:
        return text
    return _ESCAPE.sub(lambda found: chr(int(found[1], 16)) if found[1] else found[2], text)
