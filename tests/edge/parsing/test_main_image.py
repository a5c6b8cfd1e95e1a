"""The main image of a page, and the `Link` header that preloads the same file."""

from __future__ import annotations

import re

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.edge.parsing.parser import decode_result
from neuro.edge.parsing.references import MainImage
from neuro.features.learning.actions.main_images import format_link
from tests.support.parsing import parse_page

SITE = "https://site.test"
LOGO = '<img src="/logo.png" width="120" height="60">'
LARGE = 'width="800" height="500"'


def find(html: str) -> MainImage | None:
    """Return the main image as the node receives it from the worker."""
    url = f"{SITE}/blog/post"
    return decode_result(url, msgpack.packb((0.0, *parse_page(url, html.encode()))))[1].main_image


@pytest.mark.parametrize(
    ("html", "path"),
    [
        (f'{LOGO}<img src="hero.jpg" {LARGE}><img src="/second.jpg" {LARGE}>', "/blog/hero.jpg"),
        (f'<img src="/a.jpg" {LARGE}><img src="/hero.jpg" fetchpriority="HIGH">', "/hero.jpg"),
        ('<link rel="preload" as="image" href="/hero.jpg"><img src=a fetchpriority=high>', "/hero.jpg"),
        (f'<img src="/lazy.jpg" loading="lazy" {LARGE}><img src="/hero.jpg" {LARGE}>', "/hero.jpg"),
        ('<img src="/logo.png"><main><p><img src="/hero.jpg">', "/hero.jpg"),
        (f'<base href="/files/"><img src="größe.jpg?v=1" {LARGE}>', "/files/gr%C3%B6%C3%9Fe.jpg?v=1"),
        (f'<img src="http://site.test/hero.jpg" {LARGE}>', "/hero.jpg"),
    ],
)  # fmt: skip
def test_signs_of_the_page_select_the_image(html: str, path: str) -> None:
    assert find(html) == MainImage(SITE + path, [], "", "", "")


@pytest.mark.parametrize(
    "html",
    [
        LOGO,
        '<img src="/unknown-size.jpg">',
        f'<img src="/hero.jpg" loading="lazy" {LARGE}>',
        f'<img src="data:," data-src="/hero.jpg" {LARGE}><img src="/second.jpg" {LARGE}>',
        f'<img src="//cdn.test/hero.jpg" {LARGE}><img src="/second.jpg" {LARGE}>',
        f'<img src="/hero.jpg" srcset="//cdn.test/hero.jpg 2x" {LARGE}>',
        f'<picture><source media="(width > 9em)" srcset="/wide.jpg"><img src=/a {LARGE}></picture>',
        f'<noscript><img src="/hero.jpg" {LARGE}></noscript><!-- <img src=/b {LARGE}> -->',
        f"""<img srcset="/hero.jpg 800w" sizes='1px"; rel=stylesheet' {LARGE}>""",
        f'<img srcset="/hero.jpg?v,#x /logout 2x" {LARGE}>',
        f'<img srcset="/hero.jpg?v,#x 2x" {LARGE}>',
    ],
)
def test_page_has_no_main_image_if_in_doubt(html: str) -> None:
    assert find(html) is None


def test_header_has_the_attributes_that_select_the_file() -> None:
    image = find(
        '<picture><source type="image/avif" sizes="(max-width: 600px)\n 100vw, 600px"'
        ' srcset="/w_300,q_80/a.avif 300w,/a.avif 900w , /large.avif 2000w">'
        f'<img src="/a.jpg" crossorigin {LARGE}></picture>'
    )
    assert image is not None
    assert format_link(image, {f"{SITE}/w_300,q_80/a.avif", f"{SITE}/a.avif"}) == (
        "</.well-known/neurocache/image/>; rel=preload; as=image; fetchpriority=low; "
        'imagesrcset="/.well-known/neurocache/image/w_300,q_80/a.avif 300w, '
        "/.well-known/neurocache/image/a.avif 900w, "
        '/.well-known/neurocache/image/ 2000w"; imagesizes="(max-width: 600px) 100vw, 600px"; '
        'type="image/avif"; crossorigin=anonymous'
    )


TEXT = st.text('/aw1 ,;"\\<>\r\n\té:=#?2x', max_size=12)


@given(url=TEXT, srcset=TEXT, sizes=TEXT, media_type=TEXT)
def test_no_attribute_can_add_a_parameter_or_a_header(
    url: str, srcset: str, sizes: str, media_type: str
) -> None:
    attributes = f"src='{url}' srcset='{srcset}' sizes='{sizes}' type='{media_type}'"
    if (image := find(f"<img fetchpriority=high {attributes}>")) is None:
        return
    quoted = r'"[ !#-\[\]-~]*"'
    candidate = r"/\.well-known/neurocache/image/(\S*[^\s,])?( [\d.]+[wx])?"
    for value in re.findall('imagesrcset="(.*?)"', format_link(image, image.list_urls())):
        assert re.fullmatch(f"{candidate}(, {candidate})*", value)
    assert re.fullmatch(
        r"</\.well-known/neurocache/image/[!#-;=?-~]*>; rel=preload; as=image; fetchpriority=low"
        rf"(; (imagesrcset|imagesizes|type)={quoted})*",
        format_link(image, image.list_urls()),
    )
