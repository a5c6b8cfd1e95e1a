"""The resources that every origin serves.

The URL `ANY-PREFIX/POLICY/NUMBER/ANY-NAME.EXTENSION` is the file `www/NUMBER-VARIANT.EXTENSION`,
with the status and the headers of the policy. The variant is a cookie or header of the request.
"""

from __future__ import annotations

import os
import random
from dataclasses import dataclass, field
from pathlib import Path

TEXT_TYPES = {
    "html": "text/html",
    "css": "text/css",
    "js": "application/x-javascript",
    "json": "application/json",
    "geojson": "application/geo+json",
    "svg": "image/svg+xml",
    "m3u8": "application/vnd.apple.mpegurl",
    "pb": "application/x-protobuf",
}
TYPES = TEXT_TYPES | {"mp4": "video/mp4", "png": "image/png", "bin": "application/octet-stream"}
SIZES = (0, 1, *(300, 1_500, 5_000, 20_000) * 6, 65_536, 70_000, 70_000, 150_000)
LARGE_SIZE = 1_200_000
"""More than one slice of the default size."""
USERS, LANGUAGES = ("alice", "bob"), ("de", "en")
_FIRST_MODIFIED_S = 1_700_000_000


@dataclass(frozen=True)
class Policy:
    """How an origin responds. `variant` is `session`, `accept-language` or empty.

    In a header's value, `$args` is the request's query, and `$is_args` is `?` if there is one.
    """

    cache_control: str
    headers: list[tuple[str, str]] = field(default_factory=list)
    variant: str = ""
    status: int = 200


_FRESH = "max-age=3600"
POLICIES = {
    "fresh": Policy(_FRESH),
    "public": Policy(f"public, {_FRESH}, immutable"),
    "heuristic": Policy(""),
    "expired": Policy("public, max-age=0"),
    "short": Policy("max-age=1"),
    "background": Policy("max-age=1, stale-while-revalidate=3600"),
    "revalidated": Policy("no-cache"),
    "unstored": Policy("no-store"),
    "untransformed": Policy(f"{_FRESH}, no-transform"),
    "private": Policy(f"private, {_FRESH}", variant="session"),
    "personal": Policy(_FRESH, [("Vary", "Cookie")], variant="session"),
    "translated": Policy(_FRESH, [("Vary", "Accept-Language")], variant="accept-language"),
    "analytics": Policy(_FRESH, [("Set-Cookie", "_fbp=1; Path=/")]),
    "cookies": Policy(_FRESH, [("Set-Cookie", "a=1; Path=/"), ("Set-Cookie", "b=2; HttpOnly")]),
    "download": Policy(_FRESH, [("Content-Disposition", 'attachment; filename="a b.txt"')]),
    "annotated": Policy(
        _FRESH,
        [
            ("Access-Control-Allow-Origin", "*"),
            ("Link", "</a>; rel=author"),
            ("Link", "</b>; rel=license"),
            ("Surrogate-Key", "news"),
            ("X-Powered-By", "framework"),
            ("X-Tags", "one two"),
            ("X_Unusual.Name", "a,b;  c"),
        ],
    ),
    "moved": Policy(_FRESH, [("Location", "https://other.test/caf%C3%A9?a=b+c#d")], status=301),
    "renamed": Policy(_FRESH, [("Location", "/landing/$is_args$args#top")], status=301),
    "detoured": Policy("no-store", [("Location", "/other?from=old&$args")], status=302),
    "missing": Policy("", status=404),
    "failed": Policy("", status=500),
}


class Resource:
    """A file in all its variants, each a link to content that resources of one size share."""

    def __init__(self, www: Path, number: int, policy: str, extension: str, size: int) -> None:
        self.www, self.number, self.policy = www, number, policy
        self.extension, self.size = extension, size
        self._version = 0
        self.change()

    def change(self) -> None:
        """Replace the content with a newer version of the same size."""
        self._version += 1
        variants = ("", *USERS, *LANGUAGES) if POLICIES[self.policy].variant else ("",)
        for index, variant in enumerate(variants):
            link = self.www / "new"
            link.symlink_to(self._write_content(self._version * 10 + index))
            link.replace(self.www / f"{self.number}-{variant}.{self.extension}")

    def _write_content(self, edition: int) -> Path:
        is_text = self.extension in TEXT_TYPES
        file = self.www / f"content-{self.number % 5}-{edition}-{self.size}-{is_text}"
        if not file.exists():
            rng = random.Random(file.name)
            lines = (
                b"<li>item %6d</li>\n" % rng.getrandbits(12) for _ in range(self.size // 20 + 1)
            )
            file.write_bytes(b"".join(lines)[: self.size] if is_text else rng.randbytes(self.size))
            # nginx derives the ETag from this time, so it must differ between editions.
            os.utime(file, (_FIRST_MODIFIED_S + edition,) * 2)
        return file
