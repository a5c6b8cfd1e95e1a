"""The demo site: a fictional hiking guide with regions, trails and a page for each day's walk.

It behaves like a slow content management system, but its TTLs are seconds instead of minutes, so
that pages expire while a person watches. The weather on a trail's page changes every 10 minutes.
"""

from __future__ import annotations

import zlib
from functools import cache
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
_FILE_POLICY: Final = "public, max-age=3600"
_FILES: Final = {"/demo.css": "text/css", "/demo.js": "text/javascript"}


class Resource(NamedTuple):
    """A response of the site, and the time that the origin takes for it."""

    body: bytes
    media_type: str
    cache_control: str
    delay_ms: int


class _Page(NamedTuple):
    title: str
    text: str
    hue: int
    links: list[str]
    has_weather: bool = False


def count_picture_bytes() -> int:
    """Return a lower bound on the size of the site: the pixels of its pictures."""
    return len(_list_pages()) * WIDTH * HEIGHT


def find_resource(target: str, now_s: float) -> Resource | None:
    """Generate the response for a request target, or return None if it is not part of the site."""
    if target in _FILES:
        return Resource(_read_file(target[1:]).encode(), _FILES[target], _FILE_POLICY, 50)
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
    html = _read_file("demo.html").format(
        title=page.title, text=text, hue=page.hue, path=path, links=links, delay_ms=delay_ms
    )
    return Resource(html.encode(), "text/html; charset=utf-8", _PAGE_POLICY, delay_ms)


@cache
def _read_file(name: str) -> str:
    return (resources.files("neuro.testbed") / "data" / name).read_text(encoding="utf-8")


@cache
def _list_pages() -> dict[str, _Page]:
    rng = Random(0)
    intro = "This fictional guide has a slow server. Follow a trail, and see how each page arrives."
    pages = {"/": _Page("Where will you walk next?", intro, 235, [])}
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
