"""The demo site: a fictional hiking guide with regions, trails and a page for each day's walk.

It behaves like a slow content management system, but its TTLs are seconds instead of minutes, so
that pages expire while a person watches. The weather on a trail's page changes every 10 minutes.
The front page has a TTL of an hour, so an edit of it cannot appear through expiry.
"""

from __future__ import annotations

import zlib
from datetime import UTC, datetime
from functools import cache
from html import escape
from http import HTTPStatus
from importlib import resources
from random import Random
from typing import Final, NamedTuple

from neuro.testbed.demo.landscapes import HEIGHT, WIDTH, paint_landscape

_REGION_HUES: Final = {
    "Alps": 222, "Coast": 190, "Forest": 150, "Canyon": 16, "Fjords": 255, "Moors": 315,
}  # fmt: skip
_TRAILS: Final = (
    *("Eagle", "Larch", "Ibex", "Echo", "Raven", "Amber", "Otter", "Slate"),
    *("Heron", "Fern", "Lynx", "Mist", "Aspen", "Flint", "Wren", "Moss"),
)
_DAYS: Final = 5
_PLACES: Final = ("the old mill", "a stone bridge", "the high hut", "a cold lake", "the saddle")
_WEATHER: Final = ("clear", "windy", "foggy", "showery", "mild")
_WEATHER_S: Final = 600
_PAGE_POLICY: Final = "public, max-age=10"
_FRONT_PAGE_POLICY: Final = "public, max-age=0, s-maxage=3600"
_FILE_POLICY: Final = "public, max-age=3600"
_FILES: Final = {"/demo.css": "text/css", "/demo.js": "text/javascript"}
HTML: Final = "text/html; charset=utf-8"


class Resource(NamedTuple):
    """A response of the site, and the time that the origin takes for it."""

    body: bytes
    media_type: str
    cache_control: str
    delay_ms: int
    status: HTTPStatus = HTTPStatus.OK
    headers: tuple[str, ...] = ()


class Headline(NamedTuple):
    """The title of the front page, and the Unix time of its last edit."""

    text: str = "Where will you walk next?"
    saved_s: float = 0.0


class _Page(NamedTuple):
    title: str
    text: str
    hue: int
    links: list[str]
    has_weather: bool = False


def count_picture_bytes() -> int:
    """Return a lower bound on the size of the site: the pixels of its pictures."""
    return len(_list_pages()) * WIDTH * HEIGHT


def find_resource(target: str, now_s: float, host: str, headline: Headline) -> Resource | None:
    """Generate the response for a request target, or return None if it is not part of the site."""
    if target in _FILES:
        return Resource(read_file(target[1:]).encode(), _FILES[target], _FILE_POLICY, 50)
    if target == "/robots.txt":
        return Resource(b"User-agent: *\nDisallow: /admin/\n", "text/plain", "no-cache", 0)
    if target == "/sitemap.xml":
        return Resource(_render_sitemap(host, headline).encode(), "application/xml", "no-cache", 50)
    path = target.removesuffix("view.png")
    if (page := _list_pages().get(path)) is None:
        return None
    number = zlib.crc32(target.encode())
    if path != target:
        picture = paint_landscape(path, page.hue)
        return Resource(picture, "image/png", _FILE_POLICY, 100 + number % 300)
    delay_ms, text = 300 + number % 500, page.text
    if page.has_weather:
        text += f" It is {_WEATHER[int(now_s + number) // _WEATHER_S % len(_WEATHER)]} there now."
    links = "\n".join(f'<a href="{each}">{_list_pages()[each].title}</a>' for each in page.links)
    title, policy = (
        (headline.text, _FRONT_PAGE_POLICY) if path == "/" else (page.title, _PAGE_POLICY)
    )
    html = read_file("demo.html").format(
        title=escape(title), text=text, hue=page.hue, path=path, links=links, delay_ms=delay_ms
    )
    return Resource(html.encode(), HTML, policy, delay_ms)


def _render_sitemap(host: str, headline: Headline) -> str:
    saved = datetime.fromtimestamp(headline.saved_s, UTC).isoformat()
    dates = {"/": f"<lastmod>{saved}</lastmod>"}
    urls = "".join(
        f"<url><loc>http://{escape(host)}{path}</loc>{dates.get(path, '')}</url>\n"
        for path in _list_pages()
    )
    return f'<urlset xmlns="http://www.sitemaps.org/schemas/sitemap/0.9">\n{urls}</urlset>\n'


@cache
def read_file(name: str) -> str:
    """Return a template or a static file of the site."""
    return (resources.files("neuro.testbed") / "data" / name).read_text(encoding="utf-8")


@cache
def _list_pages() -> dict[str, _Page]:
    rng = Random(0)
    intro = "This fictional guide has a slow server. Follow a trail, and see how each page arrives."
    pages = {"/": _Page("", intro, 235, [])}
    for region, hue in _REGION_HUES.items():
        home = f"/{region.lower()}/"
        trails = {f"{home}{name.lower()}/": name for name in rng.sample(_TRAILS, len(_TRAILS))}
        pages["/"].links.append(home)
        pages[home] = _Page(f"The {region}", "Our trails, most popular first.", hue, list(trails))
        for trail, name in trails.items():
            days = [f"{trail}day-{day + 1}/" for day in range(_DAYS)]
            others = [each for each in trails if each != trail]
            text = f"{_DAYS} days and {rng.randint(60, 110)} km through the {region}."
            pages[trail] = _Page(f"{name} Trail", text, hue, [*days, home], has_weather=True)
            for day, path in enumerate(days, 1):
                start, rest, end = rng.sample(_PLACES, 3)
                text = (
                    f"Set out early from {start}, and climb {rng.randrange(200, 900, 50)} m to "
                    f"{rest}. After {rng.randint(12, 22)} km, the day ends at {end}."
                )
                links = [*days[day : day + 1], home, trail, *rng.sample(others, 3)]
                pages[path] = _Page(f"{name} Trail, day {day}", text, hue, links)
    return pages
