"""A small catalog that uses htmx, Turbo or Unpoly, and sends neither Vary nor caching headers.

Each URL has a whole page. A request with the library's headers gets only a fragment of that page.
This is correct without a cache, because none of the responses is cacheable.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import parse_qsl, urlsplit

from tests.applications.harness import FETCHED
from tests.support.recording_origin import RecordedRequest, RecordingOrigin

PAGES = ("/", "/items/", "/items/?page=2", "/items/?page=3", "/items/?q=pea", "/about/", "/thanks/")
_ITEMS = ("apple", "cherry", "lemon", "peach", "pear", "plum")
_ITEMS_PER_PAGE = 2
_HTML = b"Content-Type: text/html; charset=utf-8"


@dataclass(frozen=True)
class Library:
    """The markup for one library. The members from `navigation` on are attributes of elements."""

    script: str
    """The file in `node_modules`."""
    read_target: Callable[[RecordedRequest], str]
    """Returns the ID of the element that a request asks for, or "" for the whole page."""
    head: str = ""
    container: str = "div"
    """The tag of the elements that can be replaced."""
    navigation: str = ""
    pagination: str = ""
    """`{url}` is the link's target."""
    search_form: str = ""
    search_field: str = ""
    order_form: str = ""


def _read_header(request: RecordedRequest, name: bytes) -> str:
    return (request.get(name) or b"").decode()


def _read_htmx_target(request: RecordedRequest) -> str:
    """htmx 2 names an element as `id`, and htmx 4 as `tag#id`."""
    if request.get(b"HX-Boosted") or request.get(b"HX-History-Restore-Request"):
        return "body"
    trigger = _read_header(request, b"HX-Trigger") or _read_header(request, b"HX-Source")
    if trigger.endswith("search"):
        return "results"
    return _read_header(request, b"HX-Target").rpartition("#")[2]


def _read_unpoly_target(request: RecordedRequest) -> str:
    return _read_header(request, b"X-Up-Target").removeprefix("#")


def _make_htmx(script: str, boost: str, head: str = "") -> Library:
    swap = 'hx-swap="outerHTML"'
    return Library(
        script,
        _read_htmx_target,
        head,
        navigation=boost,
        pagination=f'hx-get="{{url}}" hx-target="#list" {swap} hx-push-url="true"',
        search_field=f'hx-get="/items/" hx-trigger="input" hx-target="#results" {swap}',
        order_form=f'hx-post="/order/" hx-target="#order" {swap}',
    )


# The libraries keep no snapshots of pages, so that the back button causes a request.
LIBRARIES = {
    "htmx2": _make_htmx(
        "htmx2/dist/htmx.min.js",
        'hx-boost="true"',
        """<meta name="htmx-config" content='{"historyCacheSize": 0}'>""",
    ),
    "htmx4": _make_htmx("htmx4/dist/htmx.min.js", 'hx-boost="true"'),
    "turbo": Library(
        "@hotwired/turbo/dist/turbo.es2017-umd.js",
        lambda request: _read_header(request, b"Turbo-Frame"),
        '<meta name="turbo-cache-control" content="no-cache">',
        container="turbo-frame",
        pagination='data-turbo-action="advance"',
        search_form='data-turbo-frame="results"',
        search_field='oninput="this.form.requestSubmit()"',
    ),
    "unpoly": Library(
        "unpoly/unpoly.min.js",
        _read_unpoly_target,
        navigation='up-target="body"',
        pagination='up-target="#list" up-history="true"',
        search_form='up-target="#results"',
        search_field="up-autosubmit",
        order_form='up-target="#order"',
    ),
}


class Catalog(RecordingOrigin):
    """The application, which listens from its creation."""

    def __init__(self, library: Library) -> None:
        self._library = library
        self._script = (FETCHED / "fragments/node_modules" / library.script).read_bytes()
        super().__init__()
        self.default = self._respond

    def _respond(self, request: RecordedRequest) -> None:
        url = urlsplit(request.target.decode())
        if url.path == "/library.js":
            request.respond(self._script, b"Content-Type: text/javascript")
        elif (request.method, url.path) == (b"POST", "/order/"):
            request.respond(b"", b"Location: /thanks/", status=b"303 See Other")
        elif url.path in PAGES:
            target = self._library.read_target(request)
            text = self._render(url.path, dict(parse_qsl(url.query)), target)
            request.respond(text.encode(), _HTML)
        else:
            request.respond(b"Not found", _HTML, status=b"404 Not Found")

    def _render(self, path: str, query: dict[str, str], target: str) -> str:
        """Return the element with the ID `target`, or the whole page.

        Turbo and Unpoly can cut an element out of a whole page. A fragment therefore has a note
        that the page lacks, so that the DOM shows which of the two the browser has received.
        """
        library = self._library
        elements = {}

        def add(name: str, content: str, tag: str = library.container) -> str:
            note = f"<small>Updated {name}</small>" if name == target else ""
            elements[name] = f'<{tag} id="{name}">{content}{note}</{tag}>'
            return elements[name]

        if path == "/items/":
            heading = "Items"
            found = [item for item in _ITEMS if query.get("q", "?") in item]
            content = f"""{add("list", self._render_list(int(query.get("page", 1))))}
                <form action="/items/" {library.search_form}>
                <input id="search" name="q" {library.search_field}></form>
                {add("results", f"<p>Found: {', '.join(found)}</p>")}"""
        elif path == "/about/":
            heading = "About us"
            form = f"""<form method="post" action="/order/" {library.order_form}>
                <input name="item" value="pear"><button>Order</button></form>"""
            content = add("order", form)
        elif path == "/thanks/":
            heading = "Your order"
            content = add("order", "<p>Thank you</p>")
        else:
            heading = "Welcome"
            # Only links make a search and the result of a form cacheable.
            content = """<p>We sell fruit.</p>
                <a href="/items/?q=pea">Offers</a> <a href="/thanks/">Receipt</a>"""
        links = f"""<a href="/items/" {library.navigation}>Catalog</a>
            <a href="/about/" {library.navigation}>Company</a>"""
        body = add("body", f"<nav>{links}</nav><h1>{heading}</h1>{content}", "body")
        if target in elements:
            return elements[target]
        return f"""<!DOCTYPE html><html lang="en"><head><title>Fruit</title>{library.head}
            <script src="/library.js"></script></head>{body}</html>"""

    def _render_list(self, page: int) -> str:
        items = _ITEMS[(page - 1) * _ITEMS_PER_PAGE : page * _ITEMS_PER_PAGE]
        text = f"<p>Page {page}: {', '.join(items)}</p>"
        if page * _ITEMS_PER_PAGE < len(_ITEMS):
            url = f"/items/?page={page + 1}"
            text += f'<a href="{url}" {self._library.pagination.format(url=url)}>Next</a>'
        return text
