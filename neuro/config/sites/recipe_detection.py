"""Suggests a recipe from an origin's response to an anonymous request."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

GENERAL_RECIPE: Final = "website"
BODY_BYTES_MAX: Final = 128 << 10
"""How much of a page is searched. Inline styles can precede the name of its generator."""
_HEADER_SIGNS: Final = (
    ("wordpress", b"link", b"https://api.w.org/"),
    ("wordpress", b"x-redirect-by", b"wordpress"),
    ("nextjs", b"x-powered-by", b"next.js"),
    ("nextjs", b"vary", b"next-router-state-tree"),
    ("mastodon", b"server", b"mastodon"),
    ("registry", b"docker-distribution-api-version", b"registry"),
)
_GENERATORS: Final = ("ghost", "mediawiki", "wordpress")
DRUPAL_SETTING: Final = (
    'set "Browser and proxy cache maximum age" to 1 minute under Configuration > Development > '
    "Performance, and clear Drupal's caches"
)
"""Drupal marks all pages `private` until then. Browsers also use that age, so it is short."""
MEDIAWIKI_SETTING: Final = "set `$wgUseCdn = true;` in `LocalSettings.php`"
"""MediaWiki marks all pages `private` until then."""


def is_drupal(headers: Iterable[tuple[bytes, bytes]]) -> bool:
    """Whether a response has one of the headers that Drupal adds to its pages."""
    for name, value in headers:
        if name.lower().startswith(b"x-drupal-"):
            return True
        if name.lower() == b"x-generator" and value.startswith(b"Drupal"):
            return True
    return False


def suggest_recipe(status: int, headers: Iterable[tuple[bytes, bytes]], body: bytes = b"") -> str:
    """Return the application's recipe, `website` for any other page, or an empty string."""
    lines = [(name.lower(), value.lower()) for name, value in headers]

    def has(wanted: bytes, text: bytes) -> bool:
        return any(name == wanted and text in value for name, value in lines)

    for recipe, name, text in _HEADER_SIGNS:
        if has(name, text):
            return recipe
    if status != 200 or not has(b"content-type", b"html"):
        return ""
    page = body[:BODY_BYTES_MAX].lower()
    for recipe in _GENERATORS:
        if b'<meta name="generator" content="%b ' % recipe.encode() in page:
            return recipe
    return GENERAL_RECIPE
