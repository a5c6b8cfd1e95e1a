"""A generator for a static blog of 100 pages, which rsync deploys."""

from __future__ import annotations

import shutil
from datetime import UTC, datetime
from typing import NamedTuple

from tests.applications.harness import DEBIAN, Installation

_PAGE = """<!DOCTYPE html>
<html><head><title>{title}</title>
<link rel="stylesheet" href="{stylesheet}"></head>
<body><nav><a href="/">{menu}</a></nav>
<main>{text}</main></body></html>
"""
_NAMESPACE = "http://www.sitemaps.org/schemas/sitemap/0.9"


class Post(NamedTuple):
    text: str
    modified: str = "2020-01-01T00:00:00+00:00"


class StaticSite:
    """The sources of the site."""

    def __init__(self, site: Installation) -> None:
        self._site = site
        self.posts = {f"story-{n}": Post(f"Words of story {n}. " * 99) for n in range(99)}
        self.menu = "Home"
        self.stylesheet = "/style-1.css"

    def write(self, slug: str, text: str) -> None:
        """Add or edit a post."""
        self.posts[slug] = Post(text, datetime.now(UTC).isoformat(timespec="seconds"))

    def deploy(self, *options: str) -> None:
        """Build all files anew, so that all validators change, and copy them to the server."""
        site = self._site
        shutil.rmtree(site.folder / "public", ignore_errors=True)
        newest = [*self.posts][-10:]
        self._build_page("", "".join(f'<a href="/{slug}/">{slug}</a>\n' for slug in newest))
        entries = f"<url><loc>{site.url}/</loc></url>"
        for slug, post in self.posts.items():
            self._build_page(slug, post.text)
            entries += f"<url><loc>{site.url}/{slug}/</loc><lastmod>{post.modified}</lastmod></url>"
        site.write("public/sitemap.xml", f'<urlset xmlns="{_NAMESPACE}">{entries}</urlset>')
        site.write(f"public{self.stylesheet}", "body { margin: 0 }")
        site.run(DEBIAN / "usr/bin/rsync", "--archive", "--delete", *options, "public/", "www/")

    def _build_page(self, slug: str, text: str) -> None:
        page = _PAGE.format(title=slug, stylesheet=self.stylesheet, menu=self.menu, text=text)
        self._site.write(f"public/{slug}/index.html", page)
