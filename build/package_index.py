"""Reads source distributions from the Python package index that pip is configured to use.

`pip download` would execute their setup.py, which takes seconds and can need a C compiler. This
script uses only pip's options and HTTP session, and so its index, proxy, certificates and
credentials. pip does not support being imported next to setuptools, so run this as a process.

Usage: `python build/package_index.py PACKAGE [FILE]` writes the file to standard output. Without
FILE, it lists the package's files that have not been yanked.
"""

from __future__ import annotations

import sys
from html.parser import HTMLParser
from urllib.parse import urljoin, urlsplit

from pip._internal.commands.download import DownloadCommand


class ProjectPage(HTMLParser):
    """The links of a project in a simple repository (PEP 503 and PEP 592), by file name."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.links: dict[str, str] = {}
        self.yanked: set[str] = set()
        self.feed(html)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        attributes = dict(attrs)
        if tag == "a" and (link := attributes.get("href")):
            name = urlsplit(link).path.rpartition("/")[2]
            self.links[name] = link
            if "data-yanked" in attributes:
                self.yanked.add(name)


def read(package: str, file: str | None = None) -> bytes:
    """Return the content of `file`, or else the names of the package's files, one per line.

    Raises:
        OSError: The index is unreachable or does not have the file.
    """
    command = DownloadCommand("download", "")
    options, _ = command.parse_args(["--no-input"])
    if options.no_index:
        raise OSError("pip is configured to use no index")
    with command.main_context():
        session = command.get_default_session(options)
        url = f"{options.index_url.rstrip('/')}/{package}/"
        response = session.get(url, headers={"Accept": "text/html", "Cache-Control": "max-age=0"})
        response.raise_for_status()
        page = ProjectPage(response.text)
        if file is None:
            return "\n".join(page.links.keys() - page.yanked).encode()
        if file not in page.links:
            raise OSError(f"{file} is not listed")
        url = urljoin(response.url, page.links[file])
        response = session.get(url, headers={"Accept-Encoding": "identity"})
        response.raise_for_status()
        return bytes(response.content)


if __name__ == "__main__":
    try:
        sys.stdout.buffer.write(read(*sys.argv[1:]))
    except OSError as error:
        sys.exit(str(error))
