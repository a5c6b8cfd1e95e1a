"""A Jekyll blog of 100 pages, with the usual plugin for its sitemap."""

from __future__ import annotations

from datetime import date, timedelta
from typing import TYPE_CHECKING

from tests.applications.harness import DEBIAN

if TYPE_CHECKING:
    from tests.applications.harness import Installation

_CONFIG = """url: {url}
title: {title}
permalink: /:title/
plugins: [jekyll-sitemap]
defaults: [{{scope: {{path: "", type: posts}}, values: {{layout: page}}}}]
"""
_LAYOUT = """<!DOCTYPE html>
<html><head><title>{{ page.title }}</title><link rel="stylesheet" href="/style.css"></head>
<body><nav><a href="/">{{ site.title }}</a></nav><main>{{ content }}</main></body></html>
"""
_FRONT_PAGE = """---
layout: page
---
{% for post in site.posts limit: 10 %}<a href="{{ post.url }}">{{ post.title }}</a>
{% endfor %}"""
_LIBRARIES = (
    "usr/lib/ruby/[0-9]*",
    "usr/lib/*/ruby/[0-9]*",
    "usr/lib/ruby/vendor_ruby",
    "usr/lib/*/ruby/vendor_ruby/*",
)
_GEMS = (
    "usr/lib/ruby/gems/*",
    "usr/share/rubygems-integration/*",
    "usr/lib/*/rubygems-integration/*",
)


class JekyllSite:
    """The sources of the site. The `lastmod` of a post is the date of its publication."""

    def __init__(self, site: Installation) -> None:
        self._site = site

    def create(self) -> None:
        self.set_title("Blog")
        self._site.write("source/_layouts/page.html", _LAYOUT)
        self._site.write("source/index.html", _FRONT_PAGE)
        self._site.write("source/style.css", "body { margin: 0 }")
        for number in range(99):
            self.write(number, f"Words of story {number}. " * 99)

    def set_title(self, title: str) -> None:
        self._site.write("source/_config.yml", _CONFIG.format(url=self._site.url, title=title))

    def write(self, number: int, text: str) -> None:
        """Add or edit a post."""
        self._site.write(_name_post(number), f"---\ntitle: Story {number}\n---\n{text}\n")

    def remove(self, number: int) -> None:
        (self._site.folder / _name_post(number)).unlink()

    def deploy(self) -> None:
        """Build the site, and copy it to the server."""
        (ruby,) = DEBIAN.glob("usr/bin/ruby[0-9]*")
        self._site.run(
            *(ruby, DEBIAN / "usr/bin/jekyll", "build", "--source=source", "--destination=public"),
            RUBYLIB=_join_folders(_LIBRARIES),
            GEM_PATH=_join_folders(_GEMS),
            LANG="C.UTF-8",
        )
        self._site.run(DEBIAN / "usr/bin/rsync", "--archive", "--delete", "public/", "www/")


def _name_post(number: int) -> str:
    return f"source/_posts/{date(2020, 1, 1) + timedelta(number)}-story-{number}.md"


def _join_folders(patterns: tuple[str, ...]) -> str:
    return ":".join(str(folder) for pattern in patterns for folder in DEBIAN.glob(pattern))
