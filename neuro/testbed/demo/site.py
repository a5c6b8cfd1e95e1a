"""The demo site: a fictional hiking guide with regions, trails and a page for each day's walk.

It behaves like a slow content management system. Pages have a TTL of an hour, so neither an edit
nor a deployment can appear through expiry. The photos exceed the caches, and the weather reports
and warnings expire after 10 s, so that evictions and refreshes start while a person watches.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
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
_TRAILS_PER_REGION: Final = 3
_DAYS: Final = 2
_PHOTOS: Final = tuple(f"photo-{number}.png" for number in range(1, 13))
_PICTURES: Final = ("view.png", *_PHOTOS)
_WEATHER_REPORT: Final = "weather.svg"
_WARNINGS: Final = "warnings.svg"
_PLACES: Final = ("the old mill", "a stone bridge", "the high hut", "a cold lake", "the saddle")
_WEATHER: Final = ("clear", "windy", "foggy", "showery", "mild")
_WEATHER_S: Final = 600
_WEATHER_POLICY: Final = "public, max-age=10"
_WARNINGS_POLICY: Final = "public, max-age=10, must-revalidate"
_PAGE_POLICY: Final = "public, max-age=0, s-maxage=3600"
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


@dataclass(slots=True)
class Site:
    """The parts of the site that can change while it runs."""

    deploy_url: str
    """The URL of the form for a deployment, on the origin's own port."""
    release: int = 1
    headline: str = "Where will you walk next?"
    saved_s: float = 0.0
    """The Unix time of the headline's last edit."""


class _Page(NamedTuple):
    title: str
    text: str
    hue: int
    links: list[str]
    notice: str
    """The path of the weather report or the warnings that the page shows."""


def count_picture_bytes() -> int:
    """Return a lower bound on the size of the site: the pixels of its pictures."""
    return len(_list_pages()) * len(_PICTURES) * WIDTH * HEIGHT


def find_resource(site: Site, target: str, now_s: float, host: str) -> Resource | None:
    """Generate the response for a request target, or return None if it is not part of the site."""
    if (file := target.partition("?")[0]) in _FILES:
        return Resource(read_file(file[1:]).encode(), _FILES[file], _FILE_POLICY, 50)
    if target == "/robots.txt":
        return Resource(b"User-agent: *\nDisallow: /admin/\n", "text/plain", "no-cache", 0)
    if target == "/sitemap.xml":
        return Resource(_render_sitemap(site, host).encode(), "application/xml", "no-cache", 50)
    name = target.rpartition("/")[2]
    path = target.removesuffix(name)
    if (page := _list_pages().get(path)) is None:
        return None
    number = zlib.crc32(target.encode())
    delay_ms = 200 + number % 300
    if name in _PICTURES:
        return Resource(paint_landscape(target, page.hue), "image/png", _FILE_POLICY, delay_ms // 2)
    if name == _WEATHER_REPORT:
        weather = _WEATHER[int(now_s + number) // _WEATHER_S % len(_WEATHER)]
        return _render_notice(f"It is {weather} there now.", _WEATHER_POLICY, delay_ms)
    if name == _WARNINGS:
        return _render_notice("All trails are open.", _WARNINGS_POLICY, delay_ms)
    if name:
        return None
    return Resource(_render_page(site, path, delay_ms).encode(), HTML, _PAGE_POLICY, delay_ms)


def _render_notice(text: str, policy: str, delay_ms: int) -> Resource:
    picture = read_file("demo-notice.svg").format(text=text)
    return Resource(picture.encode(), "image/svg+xml", policy, delay_ms)


def _render_page(site: Site, path: str, delay_ms: int) -> str:
    pages = _list_pages()
    page = pages[path]
    return read_file("demo.html").format(
        title=escape(site.headline if path == "/" else page.title),
        text=page.text,
        hue=page.hue,
        path=path,
        notice=page.notice,
        links="\n".join(f'<a href="{each}">{pages[each].title}</a>' for each in page.links),
        photos=" ".join(
            f'<a class="photo" href="{path}{name}">{number}</a>'
            for number, name in enumerate(_PHOTOS, 1)
        ),
        delay_ms=delay_ms,
        release=site.release,
        deploy_url=site.deploy_url,
    )


def _render_sitemap(site: Site, host: str) -> str:
    saved = datetime.fromtimestamp(site.saved_s, UTC).isoformat()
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
    pages = {"/": _Page("", intro, 235, [], f"/{_WARNINGS}")}
    for region, hue in _REGION_HUES.items():
        home = f"/{region.lower()}/"
        names = rng.sample(_TRAILS, _TRAILS_PER_REGION)
        trails = {f"{home}{name.lower()}/": name for name in names}
        pages["/"].links.append(home)
        text = "Our trails, most popular first."
        pages[home] = _Page(f"The {region}", text, hue, list(trails), home + _WARNINGS)
        for trail, name in trails.items():
            days = [f"{trail}day-{day + 1}/" for day in range(_DAYS)]
            weather = trail + _WEATHER_REPORT
            others = [each for each in trails if each != trail]
            text = f"{_DAYS} days and {rng.randint(28, 42)} km through the {region}."
            pages[trail] = _Page(f"{name} Trail", text, hue, [*days, home], weather)
            for day, path in enumerate(days, 1):
                start, rest, end = rng.sample(_PLACES, 3)
                text = (
                    f"Set out early from {start}, and climb {rng.randrange(200, 900, 50)} m to "
                    f"{rest}. After {rng.randint(12, 22)} km, the day ends at {end}."
                )
                links = [*days[day : day + 1], home, trail, *rng.sample(others, 2)]
                pages[path] = _Page(f"{name} Trail, day {day}", text, hue, links, weather)
    return pages
