"""A front end that renders each page from WordPress's API: `headless_site.py PORT URL CMS_PORT`.

Its menu has WordPress's pages, and the file `release` names its script. It sends no validators and
no TTL, and its sitemap has no `lastmod`.
"""

import json
import sys
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import quote

PORT, URL, CMS_PORT = sys.argv[1:]
NAMESPACE = "http://www.sitemaps.org/schemas/sitemap/0.9"


def call_api(query: str) -> Any:
    connection = HTTPConnection("127.0.0.1", int(CMS_PORT))
    try:
        connection.request("GET", f"/wp-json/wp/v2/{query}")
        return json.load(connection.getresponse())
    finally:
        connection.close()


def render_sitemap() -> str:
    posts = call_api("posts?_fields=slug&per_page=100")
    if len(posts) == 100:
        posts += call_api("posts?_fields=slug&per_page=100&offset=99")[1:]
    paths = ["/", *(f"/{post['slug']}/" for post in posts)]
    entries = "".join(f"<url><loc>{URL}{path}</loc></url>" for path in paths)
    return f'<urlset xmlns="{NAMESPACE}">{entries}</urlset>'


def render_page(slug: str) -> str | None:
    posts = call_api(f"posts?_fields=title,content&slug={quote(slug)}")
    if not posts:
        return None
    lines = ["<!DOCTYPE html>", f'<script src="/app-{Path("release").read_text()}.js"></script>']
    lines += [f"<nav>{page['title']['rendered']}</nav>" for page in call_api("pages?_fields=title")]
    for post in posts:
        lines += [f"<h1>{post['title']['rendered']}</h1>", post["content"]["rendered"]]
    return "\n".join(lines)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/sitemap.xml":
            text, media_type = render_sitemap(), "application/xml"
        elif (page := render_page(self.path.strip("/"))) is not None:
            text, media_type = page, "text/html"
        else:
            self.send_error(404)
            return
        body = text.encode()
        self.send_response(200)
        self.send_header("Content-Type", media_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


ThreadingHTTPServer(("127.0.0.1", int(PORT)), Handler).serve_forever()
