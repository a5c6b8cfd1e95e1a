"""An origin with a few HTML pages and a sitemap, for the site test."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from tests.support.recording_origin import RecordedRequest, RecordingOrigin

HOST: Final = "site.test"
PATHS: Final = ("/", "/a", "/b")
Render = Callable[[RecordedRequest], Sequence[str]]
"""Returns the content of a page, followed by its header lines."""


def start_page_origin(render: Render, paths: Sequence[str] = PATHS) -> RecordingOrigin:
    """Start an origin that lists `paths` in its sitemap. Any other path is a page too."""

    def respond(sent: RecordedRequest) -> None:
        content, *lines = render(sent)
        sent.respond(content.encode(), b"Content-Type: text/html", *map(str.encode, lines))

    origin = RecordingOrigin()
    origin.default = respond
    sitemap = "".join(f"http://{HOST}{path}\n" for path in paths).encode()
    origin.responses[b"/sitemap.xml"] = lambda sent: sent.respond(sitemap)
    origin.responses[b"/robots.txt"] = lambda sent: sent.respond(b"User-agent: *\nDisallow: /no")
    return origin
