"""The site test selects no recipe that would give some clients the wrong version of a page."""

from __future__ import annotations

import itertools
import json
import re
import tomllib
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

from neuro.cli.main import main
from neuro.features.advice.header_dependencies import CRAWLERS
from neuro.features.advice.site_test_output import format_site_test
from tests.features.advice.site_test_runner import (
    check_origin,
    no_interval,  # noqa: F401  (a fixture)
)
from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.page_origin import HOST, start_page_origin
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from pathlib import Path

    from neuro.features.advice.status import SiteTest
    from tests.support.page_origin import Render
    from tests.support.recording_origin import RecordedRequest

pytestmark = pytest.mark.usefixtures("no_interval")

DEVICE = {"key": {"device": True}}
LANGUAGE = {"key": {"headers": ["Accept-Language"]}}
HINTS = ("Sec-CH-UA-Mobile", "Sec-CH-UA-Platform", "Save-Data", "DNT", "Sec-GPC", "Sec-Fetch-Dest")
WITH_REMEDY: list[tuple[str, str, dict[str, Any]]] = [
    ("User-Agent", "Mobile", DEVICE),
    ("User-Agent", "iPhone|Android", DEVICE),
    ("User-Agent", "Android(?!.*Mobile)", DEVICE),
    ("User-Agent", "Twitterbot|Googlebot", {"bypass": [{"user_agents": CRAWLERS}]}),
    *(("Accept-Language", each, LANGUAGE) for each in ("^en", "^de", "^fr", "^es", "ja", "pt")),
    *((name, ".", {"key": {"headers": [name]}}) for name in HINTS),
    ("Cookie", "cookie_notice_accepted=", {"key": {"cookies": ["cookie_notice_accepted"]}}),
]
"""A header, the pattern for which the origin sends another version, and the setting for that."""
WITHOUT_REMEDY = [
    ("User-Agent", "Chrome"),
    ("User-Agent", "iPhone"),
    ("User-Agent", "Android.*Mobile"),
    ("User-Agent", "bot"),
    ("Referer", "google"),
    ("Referer", HOST),
    ("Cookie", "_ga="),
]


def matches(sent: RecordedRequest, header: str, pattern: str) -> bool:
    return bool(re.search(pattern, (sent.get(header.lower().encode()) or b"").decode()))


def make_render(header: str, pattern: str, *lines: str) -> Render:
    """Return a site on which only `/b` has a second version."""
    return lambda sent: [str(sent.target == b"/b" and matches(sent, header, pattern)), *lines]


async def check(render: Render, **settings: object) -> SiteTest:
    with start_page_origin(render) as origin:
        return await check_origin(origin.url, **settings)


def get_settings(test: SiteTest) -> dict[str, Any]:
    assert test["recipe"] == "website", test
    return test["requirement"]["settings"] if test["requirement"] else {}


def describe(test: SiteTest) -> str:
    return "\n".join(format_site_test("site", test))


@pytest.mark.parametrize(("header", "pattern", "settings"), WITH_REMEDY)
async def test_recipe_comes_with_the_setting_that_a_page_needs(
    header: str, pattern: str, settings: dict[str, Any]
) -> None:
    test = await check(make_render(header, pattern))
    assert (get_settings(test), test["findings"]) == (settings, [])
    assert test["requirement"] and header.lower() in test["requirement"]["text"].lower()
    assert tomllib.loads("\n".join(test["requirement"]["lines"]))["site"] == settings
    assert not get_settings(await check(make_render(header, pattern), recipe="website", **settings))


@pytest.mark.parametrize(("header", "pattern"), WITHOUT_REMEDY)
async def test_page_that_no_setting_covers_gets_no_recipe(header: str, pattern: str) -> None:
    test = await check(make_render(header, pattern))
    (finding,) = (each for each in test["findings"] if each["cause"] == "request-header")
    assert (test["recipe"], test["requirement"], finding["paths"]) == ("", None, ["/b"])
    assert f"`{header}`" in finding["text"]
    chosen = await check(make_render(header, pattern), recipe="website")
    assert [each["cause"] for each in chosen["findings"]] == ["shared"]


@pytest.mark.parametrize("header", ["User-Agent", "Accept-Language", "Referer", *HINTS])
async def test_header_in_vary_needs_no_setting(header: str) -> None:
    test = await check(lambda sent: [repr(sent.get(header.lower().encode())), f"Vary: {header}"])
    assert (get_settings(test), test["findings"]) == ({}, [])


async def test_vary_does_not_cover_a_cookie_that_is_ignored() -> None:
    assert not (await check(make_render("Cookie", "_ga=", "Vary: Cookie")))["recipe"]


async def test_client_hint_that_only_repeats_the_device_is_not_added_to_the_key() -> None:
    def render(sent: RecordedRequest) -> list[str]:  # As `wp_is_mobile()` in WordPress.
        is_mobile = matches(sent, "User-Agent", "Mobile|Android")
        return [str(is_mobile or matches(sent, "Sec-CH-UA-Mobile", "1"))]

    assert get_settings(await check(render)) == DEVICE


async def test_headers_that_only_matter_together_get_no_recipe() -> None:
    test = await check(
        lambda sent: [str(matches(sent, "DNT", "1") and matches(sent, "Referer", "."))]
    )
    assert not test["recipe"] and "a combination of request headers" in describe(test)


@pytest.mark.parametrize("status", [301, 302, 403, 404, 503])
async def test_other_status_for_one_language_counts_as_a_difference(status: int) -> None:
    with start_page_origin(lambda _: ["page"]) as origin:

        def respond(sent: RecordedRequest) -> None:
            if matches(sent, "Accept-Language", "^de"):
                sent.respond(b"", b"Location: /de/", status=b"%d X" % status)
            else:
                origin.default(sent)

        origin.responses[b"/b"] = respond
        test = await check_origin(origin.url)
    if status == 503:
        assert not test["recipe"] and "could not be compared" in describe(test)
    else:
        assert get_settings(test) == LANGUAGE


@pytest.mark.parametrize(("status", "settings"), [(301, LANGUAGE), (302, {})])
async def test_redirect_by_language_needs_a_setting_if_it_is_cached(
    status: int, settings: dict[str, Any]
) -> None:
    def redirect(sent: RecordedRequest) -> None:
        target = b"/a" if matches(sent, "Accept-Language", "^de") else b"/b"
        sent.respond(b"", b"Location: " + target, status=b"%d X" % status)

    with start_page_origin(lambda _: ["page"]) as origin:
        origin.responses[b"/"] = redirect
        assert get_settings(await check_origin(origin.url)) == settings


@pytest.mark.parametrize("edited_at", range(7))
async def test_one_edit_during_the_test_is_no_dependency(edited_at: int) -> None:
    counter = itertools.count()
    test = await check(lambda sent: [str(sent.target == b"/b" and next(counter) > edited_at)])
    assert (get_settings(test), test["findings"]) == ({}, [])


async def test_page_that_keeps_changing_after_two_equal_responses_gets_no_recipe() -> None:
    counter = itertools.count()
    test = await check(lambda sent: [str(sent.target == b"/b" and max(1, next(counter)))])
    assert not test["recipe"]


async def test_no_rule_is_offered_for_a_page_with_a_dependency() -> None:
    test = await check(make_render("User-Agent", "Mobile", "Cache-Control: no-cache"))
    assert not any(finding["fix"] for finding in test["findings"])
    assert "`/b` depends on the device" in describe(test)
    assert test["requirement"] and test["requirement"]["settings"] == {"key": {"device": True}}


CLIENTS = [
    {"User-Agent": "Mozilla/5.0 (X11; Linux)"},
    {"User-Agent": "Mozilla/5.0 (iPhone) Mobile"},
    {"User-Agent": "Mozilla/5.0 (X11; Linux)", "Accept-Language": "de"},
    {"User-Agent": "Mozilla/5.0 (X11; Linux)", "Cookie": "viewed_cookie_policy=yes"},
    {"User-Agent": "Mozilla/5.0 (X11; Linux)", "Save-Data": "on"},
    {"User-Agent": "Slackbot-LinkExpanding 1.0"},
]
VERSIONS = [
    ("User-Agent", "Mobile"),
    ("Accept-Language", "^de"),
    ("Cookie", "viewed_cookie_policy=yes"),
    ("Save-Data", "on"),
    ("User-Agent", "Twitterbot|Slackbot"),
]


def render_versions(sent: RecordedRequest) -> list[str]:
    return [json.dumps([matches(sent, *version) for version in VERSIONS])]


def view(node: ServedNode, client: dict[str, str]) -> bool:
    """Assert that a client gets its own version, and return whether it was a hit."""
    _, headers, body = request(node.edge, "GET", "/a", headers={"Host": HOST} | client)
    expected = [bool(re.search(pattern, client.get(name, ""))) for name, pattern in VERSIONS]
    assert json.loads(body) == expected, client
    return "; hit" in headers.get("cache-status", "")


def check_clients(node: ServedNode) -> None:
    for client in CLIENTS[:-1]:
        wait_until(partial(view, node, client), f"{client} gets a hit")
    for client in CLIENTS * 2:
        view(node, client)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--for", "website")])
def test_every_client_gets_its_version_with_the_file_of_config_init(
    tmp_path: Path, flags: tuple[str, ...]
) -> None:
    file = tmp_path / "site.toml"
    with start_page_origin(render_versions) as origin:
        args = ("--origin", origin.url, "--memory=16MiB", *flags)
        assert main(["config", "init", str(file), *args]) == 0
        with served(tmp_path, f"--config={file}") as node:
            check_clients(node)


@pytest.mark.slow
def test_every_client_gets_its_version_after_ctl_site_add(tmp_path: Path) -> None:
    with start_page_origin(render_versions, ["/a"]) as origin, served(tmp_path) as node:
        command = ["ctl", "site", "add", HOST, origin.url]
        assert main([*command, f"--admin={node.admin}", "--timeout=60s"]) == 0
        check_clients(node)


@pytest.mark.slow
def test_doctor_prints_the_missing_setting(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    node = (f"--admin=127.0.0.1:{reserve_port()}", f"--data={tmp_path}/data")
    with start_page_origin(render_versions) as origin:
        main(["doctor", "--origin", origin.url, *node])
    assert "device = true" in capsys.readouterr().out
