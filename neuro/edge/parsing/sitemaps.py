"""Parses a sitemap: XML, an XML index or a list of URLs. `ctl warm` and the worker share this.

Source: https://www.sitemaps.org/protocol.html
"""

from __future__ import annotations

import codecs
import gzip
import io
import re
import zlib
from typing import TYPE_CHECKING, Final, NamedTuple
from xml.parsers import expat

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

BYTES_MAX: Final = 50 << 20
"""The protocol's limit for one uncompressed sitemap."""
_GZIP_MAGIC: Final = b"\x1f\x8b"
_DEPTH_MAX: Final = 16
_RECORD_DEPTH_MAX: Final = 2
"""Elements around a record. An item of RSS has `rss` and `channel`."""
_STEP_BYTES: Final = 1 << 20
_REPAIRS_MAX: Final = 500_000
_CDATA_OR_BARE_AMPERSAND: Final = re.compile(
    rb"<!\[CDATA\[.*?(?:\]\]>|\Z)|&(?!(?:amp|lt|gt|quot|apos|#[0-9]{1,8}|#x[0-9a-fA-F]{1,8});)",
    re.DOTALL,
)


class Entry(NamedTuple):
    """A page, or another sitemap if the file is an index. `lastmod` may be empty."""

    url: str
    lastmod: str = ""
    is_sitemap: bool = False


class XmlRecord(NamedTuple):
    """An element, with the texts of its children by their names without a namespace."""

    name: str
    fields: dict[str, str]


def unpack_file(data: bytes) -> bytes:
    """Return the content of a sitemap or feed that may be a gzip file.

    Raises:
        ValueError: The gzip file is damaged, or the content exceeds `BYTES_MAX`.
    """
    if data.startswith(_GZIP_MAGIC):
        try:
            data = gzip.GzipFile(fileobj=io.BytesIO(data)).read(BYTES_MAX + 1)
        except (OSError, EOFError, zlib.error) as error:
            raise ValueError(f"invalid gzip file ({error})") from error
    if len(data) > BYTES_MAX:
        raise ValueError(f"larger than {BYTES_MAX >> 20} MiB")
    return data


def parse_sitemap(data: bytes) -> Iterator[Entry]:
    """Yield the entries of an uncompressed sitemap.

    Raises:
        ValueError: The data is not a sitemap.
    """
    data = data.removeprefix(codecs.BOM_UTF8).lstrip()
    if data.startswith(b"<"):
        return _parse_xml(data)
    lines = (line.decode().strip() for line in io.BytesIO(data))
    return (Entry(line) for line in lines if line and not line.startswith("#"))


def _parse_xml(data: bytes) -> Iterator[Entry]:
    for name, fields in read_xml_records(data, ("urlset", "sitemapindex"), ("url", "sitemap")):
        if "loc" in fields:
            yield Entry(fields["loc"], fields.get("lastmod", ""), is_sitemap=name == "sitemap")


def read_xml_records(
    data: bytes, roots: Sequence[str], names: Sequence[str]
) -> Iterator[XmlRecord]:
    """Yield the elements with one of `names`. An unescaped `&` is accepted.

    Raises:
        ValueError: The data is not XML with one of `roots`, or has a DOCTYPE.
    """
    data = data.removeprefix(codecs.BOM_UTF8).lstrip()
    data = _CDATA_OR_BARE_AMPERSAND.sub(_escape_ampersand, data, count=_REPAIRS_MAX)
    expected = " or ".join(f"<{root}>" for root in roots)
    found: list[XmlRecord] = []
    path: list[str] = []  # The names of the open elements.
    fields: dict[str, str] = {}  # Those of the current record.
    text: list[str] = []  # The pieces of the current field's text.

    def reject(*_: object) -> None:
        raise ValueError(f"not a sitemap or feed: expected {expected}, without a DOCTYPE")

    def start(name: str, attributes: dict[str, str]) -> None:
        is_field = bool(path) and path[-1] in names
        path.append(name.rpartition(":")[2])
        if path[0] not in roots or len(path) > _DEPTH_MAX:
            reject()
        if is_field:
            text.clear()
            if attributes.get("rel", "alternate") == "alternate":  # Atom's links have no text.
                text.append(attributes.get("href", ""))

    def end(_: str) -> None:
        name = path.pop()
        if path and path[-1] in names:
            if value := "".join(text).strip():
                fields.setdefault(name, value)
        elif name in names and len(path) <= _RECORD_DEPTH_MAX:
            found.append(XmlRecord(name, fields.copy()))
            fields.clear()

    parser = expat.ParserCreate()
    parser.buffer_text = True
    parser.StartDoctypeDeclHandler = reject  # Its entities could expand without bound.
    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = text.append
    for at in range(0, len(data), _STEP_BYTES):
        is_last = at + _STEP_BYTES >= len(data)
        try:
            parser.Parse(data[at : at + _STEP_BYTES], is_last)
        except (expat.ExpatError, LookupError) as error:  # The latter is an unknown encoding.
            raise ValueError(f"expected XML with {expected} ({error})") from error
        yield from found
        found.clear()


def _escape_ampersand(match: re.Match[bytes]) -> bytes:
    return b"&amp;" if match[0] == b"&" else match[0]
