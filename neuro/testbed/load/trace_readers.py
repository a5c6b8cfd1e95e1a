"""Readers for request traces to replay against a cluster.

The format is detected from the start of the file. Supported formats are Common and Combined Log
Format (with any bracketed timestamp), JSON lines, CSV or TSV with a `url` column, lists of keys,
and the xz files of 32-bit or 64-bit keys used in cache research. Each may be gzipped. Only GET
requests with status 200, 206 or 304 are used.
"""

from __future__ import annotations

import csv
import gzip
import io
import json
import lzma
import re
import struct
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlsplit

from neuro.testbed.errors import LocalClusterError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

FILE_BYTES_MAX: Final = 1 << 30
"""Maximum uncompressed trace size. The trace is held in memory during the replay."""
PATH_BYTES_MAX: Final = 1_024
_GZIP: Final = b"\x1f\x8b"
_XZ: Final = b"\xfd7zXZ"
_SUCCESS_STATUSES: Final = frozenset({"200", "206", "304"})
_LOG_LINE: Final = re.compile(r'^\S+ .*?\[[^\]]*\] "([A-Z]+) (\S+)[^"]*" (\d{3}) (\d+|-)')
_JSON_PATHS: Final = ("url", "uri", "request_uri", "path", "request")
_JSON_SIZES: Final = ("body_bytes_sent", "bytes_sent", "bytes", "size", "resp_body_size")
_YOUTUBE_COLUMNS: Final = 5
_KEY_SAMPLE_BYTES: Final = 8_192


@dataclass(frozen=True)
class TraceRequest:
    """One request in a trace: its path and the logged response body size (0 if unknown)."""

    path: str
    size_bytes: int


def read_trace(file: Path, *, limit: int = 0) -> list[TraceRequest]:
    """Read the requests of a trace file in order, up to `limit` (0 for all).

    Raises:
        LocalClusterError: The file is unreadable, has an unknown format or contains no requests.
    """
    try:
        data = _unpack(file.read_bytes())
    except (OSError, EOFError, lzma.LZMAError) as error:
        reason = getattr(error, "strerror", None) or error
        raise LocalClusterError(f"cannot read trace `{file}`: {reason}") from error
    rows = _read_keys(data, file.name) if _is_binary(data) else _read_text(data)
    found: list[TraceRequest] = []
    for row in rows:
        found.append(row)
        if len(found) == limit:
            break
    if not found:
        raise LocalClusterError(
            f"no requests found in `{file}`",
            hint=(
                "use a Common, Combined or JSON access log, a table with a `url` column, or a "
                "list of keys"
            ),
        )
    return found


def _unpack(data: bytes) -> bytes:
    if data.startswith(_GZIP):
        with gzip.GzipFile(fileobj=io.BytesIO(data)) as packed:
            data = packed.read(FILE_BYTES_MAX + 1)
    elif data.startswith(_XZ):
        data = lzma.LZMADecompressor().decompress(data, FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise LocalClusterError(f"trace too large: the limit is {FILE_BYTES_MAX >> 20} MiB")
    return data


def _is_binary(data: bytes) -> bool:
    # Look for control characters other than whitespace.
    return any(byte < 9 or 13 < byte < 32 for byte in data[:_KEY_SAMPLE_BYTES])


def _read_keys(data: bytes, name: str) -> Iterator[TraceRequest]:
    form, width = (">Q", 8) if _has_wide_keys(data) else (">I", 4)
    if len(data) % width:
        raise LocalClusterError(
            f"invalid trace `{name}`: its size is not a multiple of the {8 * width}-bit key size"
        )
    for (key,) in struct.iter_unpack(form, data):
        yield TraceRequest(f"/{key}", 0)


def _has_wide_keys(data: bytes) -> bool:
    """Whether a binary trace appears to contain 64-bit keys rather than 32-bit keys.

    Small 64-bit keys start with four zero bytes. Otherwise, n distinct 64-bit keys yield about 2n
    distinct 32-bit words, whereas adjacent 32-bit keys form pairs that are almost all distinct and
    far outnumber half of the distinct words.
    """
    if len(data) % 8:
        return False
    starts = range(0, min(len(data), _KEY_SAMPLE_BYTES), 8)
    if all(data[at : at + 4] == b"\0\0\0\0" for at in starts):
        return True
    pairs = {data[at : at + 8] for at in range(0, len(data), 8)}
    tokens = {data[at : at + 4] for at in range(0, len(data), 4)}
    return 2 * len(pairs) <= 1.05 * len(tokens)


def _read_text(data: bytes) -> Iterator[TraceRequest]:
    lines = io.StringIO(data.decode("utf-8", errors="replace"))
    first = next((line for line in lines if line.strip()), "")
    lines.seek(0)
    if first.lstrip().startswith("{"):
        return _read_json(lines)
    if _LOG_LINE.match(first):
        return _read_log(lines)
    for separator in ("\t", ","):
        names = [name.strip().strip('"').lower() for name in first.split(separator)]
        if "url" in names or {"package", "version"} <= set(names):
            return _read_table(lines, separator)
    return _read_lists(lines)


def _read_log(lines: io.StringIO) -> Iterator[TraceRequest]:
    for line in lines:
        match = _LOG_LINE.match(line)
        if match and match[1] == "GET" and match[3] in _SUCCESS_STATUSES:
            yield _make(match[2], match[4])


def _read_json(lines: io.StringIO) -> Iterator[TraceRequest]:
    for line in lines:
        try:
            row: Any = json.loads(line)
        except ValueError:
            continue
        if not isinstance(row, dict):
            continue
        path = next((row[name] for name in _JSON_PATHS if isinstance(row.get(name), str)), "")
        tokens = path.split(" ")  # Some formats log the entire request line, "GET /x HTTP/1.1".
        method = str(row.get("method", tokens[0] if len(tokens) > 1 else "GET"))
        status = str(row.get("status", "200"))
        if path and method == "GET" and status in _SUCCESS_STATUSES:
            size = next((row[name] for name in _JSON_SIZES if name in row), 0)
            yield _make(tokens[1] if len(tokens) > 1 else path, str(size))


def _read_table(lines: io.StringIO, separator: str) -> Iterator[TraceRequest]:
    for row in csv.DictReader(lines, delimiter=separator):
        cells = {str(name).strip().lower(): text or "" for name, text in row.items()}
        status = cells.get("response", cells.get("status", "200"))
        if cells.get("method", "GET") != "GET" or status not in _SUCCESS_STATUSES:
            continue
        path = cells.get("url") or f"/{cells.get('package', '')}_{cells.get('version', '')}"
        yield _make(path, cells.get("bytes", cells.get("size", "0")))


def _read_lists(lines: io.StringIO) -> Iterator[TraceRequest]:
    """Parse lines of keys, `session key` lines, or the campus YouTube trace (key in column 5)."""
    for line in lines:
        tokens = line.split()
        if len(tokens) >= _YOUTUBE_COLUMNS and "." in tokens[0]:
            tokens = [tokens[4]]
        elif len(tokens) == 2:
            tokens = tokens[1:]
        for token in tokens:
            yield _make(f"/{token.lstrip('/')}", "0")


def _make(target: str, size: str) -> TraceRequest:
    parts = urlsplit(target if target.startswith("/") else "/" + target.partition("://")[2])
    path = quote(parts.path, safe="/%:@!$&'()*+,;=-._~") or "/"
    if parts.query:
        path += "?" + quote(parts.query, safe="/%:@!$&'()*+,;=-._~?")
    return TraceRequest(path[:PATH_BYTES_MAX], int(size) if size.isdecimal() else 0)
