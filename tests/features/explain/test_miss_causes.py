"""`ctl explain` and the access log name what prevents caching, and the setting that helps."""

from __future__ import annotations

import json
from typing import Any

import pytest

from neuro.cli.ctl.explain import describe
from neuro.telemetry.miss_causes import suggest_for_causes
from tests.engine.engine_driver import listen_settings
from tests.support.access_log import capture_log
from tests.support.edge import Edge, run_edge
from tests.support.explain import explain
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import ScriptedOrigin
from tests.support.site_toml import read_site, reload_site

FRESH = b"Cache-Control: max-age=600"
TTL = 'ttl = [{ ttl = "5m" }]\n'
SIGNED_IN = "bypass = [{ signed_in = true }]\n"
THEME = b"Cookie: _ga=1; theme=s3cr3t"
LOGGING = listen_settings(access_text_bytes=1 << 16)


async def get_logged(edge: Edge, *headers: bytes) -> Any:
    """Send a request, and return its JSON entry with the line of the other format added."""
    with capture_log(edge.service.log_writer) as log:
        edge.service.set_access_sampling(1)
        await edge.get(b"/a", *headers)
        return log.read_entries(1)[0] | {"combined": log.read_lines(1)[0]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rules", "sent", "received", "cause", "setting"),
    [
        (
            "",
            [b"X-App: s3cr3t", b"X-B: 1"],
            [FRESH, b"Vary: X-B"],
            "header:x-app",
            "ignored_headers",
        ),
        ("", [b"X-Api-Key: s3cr3t"], [FRESH], "header:x-api-key", "headers"),
        ("", [b"Authorization: s3cr3t"], [FRESH], "header:authorization", "remove"),
        (TTL, [b"Signature: s3cr3t"], [], "header:signature", "remove"),
        (TTL, [THEME], [], "session-cookie:theme", "remove_cookies"),
        (TTL, [b"Cookie: PHPSESSID=s3cr3t"], [], "session-cookie:PHPSESSID", "remove"),
        (SIGNED_IN, [THEME], [FRESH], "session-cookie:theme", "remove_cookies"),
        ("", [], [FRESH, b"Set-Cookie: seen=s3cr3t; Path=/"], "set-cookie:seen", "remove"),
        ("", [], [FRESH, b"Set-Cookie: s3cr3t; Path=/"], "set-cookie:?", None),
        ("", [], [FRESH, b"Set-Cookie: csrftoken=s3cr3t"], "set-cookie:csrftoken", None),
        ("", [], [FRESH, b"Vary: *"], "vary:*", "set"),
        ("", [], [b"Cache-Control: private"], "response-header:cache-control", None),
        (SIGNED_IN, [b"Cookie: *=s3cr3t"], [FRESH], "session-cookie:?", None),
        (SIGNED_IN, [b"Cookie: sid=s3cr3t"], [FRESH], "session-cookie:sid", None),
        (SIGNED_IN, [b"Cookie: s3cr3t=="], [FRESH], "session-cookie:?", None),
        ('bypass = [{ cookies = ["th*"] }]', [THEME], [FRESH], "cookie:theme", None),
        ('bypass = [{ headers = ["X-*"] }]', [b"X-A: s3cr3t"], [FRESH], "header:x-a", None),
    ],
)
async def test_cause_is_named_and_the_suggested_setting_gives_a_hit(
    origin: ScriptedOrigin,
    rules: str,
    sent: list[bytes],
    received: list[bytes],
    cause: str,
    setting: str | None,
) -> None:
    origin.gives(b"/a", b"page", *received)
    async with run_edge(origin.url, listen=LOGGING, rules=read_site(rules)) as edge:
        line = await get_logged(edge, *sent)
        report = explain(edge, b"/a") | {"node": "1"}
        assert report["causes"] == line["causes"] == [cause]
        for text in (line.pop("combined"), json.dumps(line), "\n".join(describe("", report))):
            assert cause in text and "s3cr3t" not in text
            assert f" {setting} = " in text if setting else ", add:" not in text
        if setting:
            await reload_site(edge, rules + "\n".join(report["advice"]["lines"]))
            # A response without a TTL of its own is stored at the second request.
            replies = [await edge.get(b"/a", *sent) for _ in range(2 if received else 3)]
            assert b"; hit" in replies[-1].cache_status


@pytest.mark.parametrize(
    "name", [".AspNetCore.Cookies", "_t", "i_like_gitea", "cart", "messages", "shop", "theme_sid"]
)
def test_cookie_that_may_identify_a_user_is_not_suggested_for_ignoring(name: str) -> None:
    causes = ["session-cookie:theme", f"session-cookie:{name}"]
    suggestion = suggest_for_causes("/a", "cookie-without-freshness", causes)
    assert suggestion and suggestion.lines[-1] == 'remove = ["Cookie"]'


async def test_advice_keeps_current_values_and_ends_when_applied(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"page", FRESH)
    rules = 'key = { headers = ["x-a"], ignored_headers = ["x-b"] }'
    async with run_edge(origin.url, listen=LOGGING, rules=read_site(rules)) as edge:
        await get_logged(edge, b"X-Tenant: 1")
        await reload_site(edge, rules)
        report = explain(edge, b"/a") | {"node": "1"}
        text = "\n".join(describe("", report))
        assert 'ignored_headers = ["x-b", "x-tenant"]' in text
        assert '`headers = ["x-a", "x-tenant"]`' in text
        assert "already has [site.key]" in text and "in an earlier request: " in text
        await reload_site(edge, "\n".join(report["advice"]["lines"]))
        report = explain(edge, b"/a", b"X-Tenant: 1")
    assert (report["storability"], report["causes"], report["advice"]) == (None, [], None)


async def test_names_from_a_client_are_bounded_and_escaped(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"page", FRESH)
    names = [b'a" <b>\\\x9b', *(b"%d" % number + b"n" * 200 for number in range(20))]
    async with run_edge(origin.url, listen=LOGGING, rules=read_site(SIGNED_IN)) as edge:
        line = await get_logged(edge, b"Cookie: " + b"; ".join(name + b"=1" for name in names))
    assert (line["causes"][0], line["fix"]) == ("session-cookie:a???b???", None)
    assert [len(cause) for cause in line["causes"][1:]] == [97] * 7


async def test_dry_run_names_the_cookie_that_prevents_a_hit(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"page")
    async with run_edge(origin.url, listen=LOGGING, rules=read_site(TTL)) as edge:
        assert "causes" not in await get_logged(edge)
        report = explain(edge, b"/a", THEME)
    assert report["causes"] == ["session-cookie:theme"]
    assert report["advice"]["lines"] == [
        "[[site.request_headers]]",
        'methods = ["GET"]',
        'remove_cookies = ["theme"]',
    ]


@pytest.mark.parametrize(
    ("sent", "cause"), [(b"X-App: 1", "header:x-app"), (b"DNT: 1", "set-cookie:seen")]
)
async def test_node_that_does_not_own_the_key_names_the_cause(
    origin: ScriptedOrigin, sent: bytes, cause: str
) -> None:
    origin.gives(b"/a", b"page", FRESH, b"Set-Cookie: seen=1")
    async with run_cluster(run_edge, origin.url, listen=LOGGING) as cluster:
        edge = cluster.ranked(b"/a")[-1].edge
        line = await get_logged(edge, sent)
        assert line["causes"] == explain(edge, b"/a")["causes"] == [cause]
        assert line["reason"].startswith("peer-") and line["fix"]
