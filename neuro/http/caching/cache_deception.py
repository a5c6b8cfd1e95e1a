"""Web cache deception: does a response look like what the end of its path promises?

Owns one question, for sites that ask it: an attacker makes a victim open `/account/x.css`, the
origin ignores the tail and answers with the account page, and the cache takes it for a style sheet.
Never makes anything storable; it can only forbid.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import unquote_to_bytes

_FONT: Final = (b"font/", b"application/font", b"application/x-font", b"application/vnd.ms-font")
_SCRIPT: Final = (b"text/javascript", b"application/javascript", b"application/x-javascript")
_JSON: Final = (b"application/json", b"application/manifest+json", b"text/json")
_BINARY: Final = (b"application/",)
# Suffix: what the media type may begin with. Only suffixes that caches are commonly told to keep.
_TYPES: Final[dict[bytes, tuple[bytes, ...]]] = {
    **dict.fromkeys(b"avif bmp gif heic ico jpeg jpg png svg tif tiff webp".split(), (b"image/",)),
    **dict.fromkeys(b"eot otf ttf woff woff2".split(), _FONT),
    **dict.fromkeys(b"cjs js mjs".split(), _SCRIPT),
    **dict.fromkeys(b"json map webmanifest".split(), _JSON),
    **dict.fromkeys(b"7z apk bz2 deb dmg exe gz iso jar msi rar rpm tgz xz zst".split(), _BINARY),
    **dict.fromkeys(b"m4v mkv mov ts".split(), (b"video/",)),
    **dict.fromkeys(b"flac m4a mp3 mp4 ogg wav webm".split(), (b"audio/", b"video/")),
    b"css": (b"text/css",),
    b"csv": (b"text/csv", b"application/csv", b"application/vnd.ms-excel"),
    b"pdf": (b"application/pdf",),
    b"txt": (b"text/plain",),
    b"wasm": (b"application/wasm",),
    b"zip": (b"application/zip", b"application/x-zip"),
}
_OPAQUE: Final = b"application/octet-stream"
STATIC_SUFFIXES: Final = tuple(b"." + suffix for suffix in _TYPES)


def is_deceptive(target_uri: bytes, content_type: bytes | None) -> bool:
    """Whether the path ends like a static file and the Content-Type says that it is another thing.

    An unknown suffix, and application/octet-stream, deceive nobody. Without Content-Type a browser
    would sniff, so a known suffix without one counts as deceptive.
    """
    path = target_uri.partition(b"?")[0].partition(b"#")[0]
    _, dot, suffix = unquote_to_bytes(path.rpartition(b"/")[2]).rpartition(b".")
    expected = _TYPES.get(suffix.lower()) if dot else None
    if expected is None:
        return False
    media_type = (content_type or b"").partition(b";")[0].strip(b" \t").lower()
    return media_type != _OPAQUE and not media_type.startswith(expected)
