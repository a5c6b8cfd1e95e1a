"""Media types by file extension, from Debian's table, which follows the IANA registry.

The program has its own copy of the table, so that all hosts send the same types.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

_WEB_TYPES: Final = {
    "bz2": "application/x-bzip2",
    "cjs": "text/javascript",
    "map": "application/json",
    "mkv": "video/x-matroska",
    "rss": "application/rss+xml",
    "ts": "video/mp2t",
    "xsl": "application/xml",
}
"""The extensions for which browsers and players need another type than the table has."""


def _read_table() -> dict[str, str]:
    text = Path(__file__).with_name("mime.types").read_text(encoding="utf-8")
    rows = (line.split() for line in text.splitlines() if not line.startswith("#"))
    return {each.lower(): name for name, *extensions in rows for each in extensions}


_TYPES: Final = _read_table() | _WEB_TYPES  # The sandbox would prevent a later read.


def get_media_type(path: str) -> str:
    """Return the media type for the extension of a path, or `application/octet-stream`."""
    _, dot, extension = path.rpartition(".")
    return (dot and _TYPES.get(extension.lower())) or "application/octet-stream"
