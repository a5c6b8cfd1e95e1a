"""An origin whose pages are posts of WordPress's theme Twenty Twenty-One, with a log's links.

A real WordPress renders one post, with a featured image, a list of links and four thumbnails. Each
page is that post with its own names in place of the placeholders. The images are the theme's
paintings, in the sizes and the quality with which WordPress stores an image.
"""

from __future__ import annotations

import contextlib
import html
import http.server
import mimetypes
import random
import re
import threading
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final
from zlib import crc32

import pyvips

from bench.comparison.site import Site
from tests.applications import wordpress_site
from tests.applications.harness import DEBIAN, Installation, make_folder
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

THUMBNAIL_COUNT: Final = 4
THUMBNAIL_WIDTH: Final = 300
TEXT_BYTES: Final = 8_000
JPEG_QUALITY: Final = 82
LAZY_PREFIX: Final = "/lazy"
"""The featured image of a page with this prefix has `loading=lazy`, as some plugins make it."""
_WORDPRESS: Final = DEBIAN / "usr/share/wordpress"
_PAINTINGS: Final = _WORDPRESS / "wp-content/themes/twentytwentyone/assets/images"
_UPLOADS: Final = "/wp-content/uploads/2027/01/"
_UPLOAD: Final = re.compile(rf"{_UPLOADS}([0-9a-f]+)(?:-(\d+)x\d+)?\.jpg")
_HOST: Final = "placeholder.test"
_RENDER_POST: Final = """<?php
require 'wp-load.php';
switch_theme('twentytwentyone');
function add_image($name) {
    $widths = ['medium' => 300, 'medium_large' => 768, 'large' => 1024, '1536x1536' => 1536];
    $file = "2027/01/$name.jpg";
    $id = wp_insert_attachment(['post_mime_type' => 'image/jpeg'], $file);
    $sizes = array_map(fn($width) => ['width' => $width, 'height' => intdiv(2 * $width, 3),
        'file' => "$name-{$width}x" . intdiv(2 * $width, 3) . '.jpg'], $widths);
    wp_update_attachment_metadata(
        $id, ['width' => 1568, 'height' => 1045, 'file' => $file, 'sizes' => $sizes]);
    return $id;
}
$content = '<div>TEXT</div><ul>LINKS</ul>';
foreach (range(0, 3) as $number) {
    $content .= '<figure>' . wp_get_attachment_image(add_image("THUMBNAIL$number"), 'medium')
        . '</figure>';
}
kses_remove_filters();
$post = wp_insert_post(['post_name' => 'post', 'post_title' => 'TITLE', 'post_content' => $content,
    'post_status' => 'publish', 'comment_status' => 'closed', 'ping_status' => 'closed']);
set_post_thumbnail($post, add_image('FEATURED'));
"""


def render_template() -> str:
    """Install WordPress, and return the markup of its post with the placeholders."""
    with contextlib.ExitStack() as stack:
        port = reserve_port()
        site = Installation(make_folder("theme", stack), port, f"http://127.0.0.1:{port}", stack)
        wordpress_site.install_stock(site)
        wordpress_site.call_script(site, "post.php", _RENDER_POST)
        markup = site.run("curl", "--silent", "--fail", "--noproxy", "*", f"{site.url}/post/")
    own_urls = (site.url, site.url.replace("/", "\\/"))
    return markup.replace(own_urls[0], f"https://{_HOST}").replace(own_urls[1], f"https://{_HOST}")


def name_image(path: str) -> str:
    """Return the start of the URLs of a page's featured image."""
    return f"{_UPLOADS}{crc32(path.encode()):x}"


def locate_image(path: str, width: int) -> str:
    """Return the URL of a page's featured image in one size."""
    return f"{name_image(path)}-{width}x{2 * width // 3}.jpg"


@cache
def _list_paintings() -> list[Path]:
    return sorted(_PAINTINGS.glob("*.jpg"))


@cache
def _resize(painting: Path, width: int) -> bytes:
    image = pyvips.Image.thumbnail(str(painting), width, height=2 * width // 3, crop="centre")
    return bytes(image.jpegsave_buffer(Q=JPEG_QUALITY, strip=True))


class ThemedSites:
    """The content of several hosts. `links` has the links of each page, by host and path."""

    def __init__(self, template: str, links: Mapping[str, Mapping[str, Sequence[str]]]) -> None:
        self._template = template
        self._links = links
        self._text = Site().make_text(TEXT_BYTES).decode().rpartition("\n")[0]

    def find(self, host: str, target: str) -> tuple[str, bytes] | None:
        """Return the media type and the body for a request."""
        path = target.partition("?")[0]
        if target in self._links[host]:
            return "text/html; charset=utf-8", self._render_page(host, target).encode()
        if path == "/sitemap.xml":
            urls = (html.escape(f"https://{host}{each}") for each in self._links[host])
            entries = "".join(f"<url><loc>{url}</loc></url>" for url in urls)
            return "application/xml", f"<urlset>{entries}</urlset>".encode()
        if upload := _UPLOAD.fullmatch(path):
            painting = random.Random(upload[1]).choice(_list_paintings())
            return "image/jpeg", _resize(painting, int(upload[2] or 1_568))
        file = _WORDPRESS / path.lstrip("/")
        if file.suffix in (".css", ".js") and file.is_file():
            return mimetypes.types_map[file.suffix], file.read_bytes()
        return None

    def _render_page(self, host: str, path: str) -> str:
        links = self._links[host][path]
        page = self._template.replace(_HOST, host).replace(f"{_UPLOADS}FEATURED", name_image(path))
        for number in range(THUMBNAIL_COUNT):
            linked = links[number % len(links)]
            page = page.replace(f"{_UPLOADS}THUMBNAIL{number}", name_image(linked))
        if path.startswith(LAZY_PREFIX):
            page = page.replace("<img ", '<img loading="lazy" ', 1)
        items = "".join(f'<li><a href="{html.escape(link)}">Read more</a></li>' for link in links)
        page = page.replace("TITLE", f"Post {crc32(path.encode()):x}")
        return page.replace("LINKS", items).replace("TEXT", self._text)


@contextlib.contextmanager
def serve_sites(sites: ThemedSites) -> Iterator[int]:
    """Run the origin in threads, and yield its port. Nothing expires during a benchmark."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            found = None
            with contextlib.suppress(KeyError):  # nginx's own requests have another host.
                found = sites.find(self.headers["Host"], self.path)
            media_type, body = found or ("text/plain", b"")
            ttl = "s-maxage" if media_type.startswith("text/html") else "max-age"
            self.send_response(200 if found else 404)
            self.send_header("Content-Type", media_type)
            self.send_header("Cache-Control", f"public, {ttl}=86400")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 1_024

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_address[1]
        server.shutdown()
