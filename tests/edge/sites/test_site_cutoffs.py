"""A change of a site's settings applies to its cached responses, also without checks."""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING

import pytest

from tests.support.node_process import ServedNode, request, served, start_ctl, wait_until
from tests.support.recording_origin import RecordingOrigin, build_response

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.slow

TYPES = {"/page": b"text/html", "/app.js": b"text/javascript"}
TTL_RULE = 'ttl = [{ ttl = "1m", mode = "cap" }]'


@contextlib.contextmanager
def run_origin() -> Iterator[RecordingOrigin]:
    with contextlib.closing(RecordingOrigin()) as origin:
        for path, media_type in TYPES.items():
            lines = b"Content-Type: " + media_type, b"Cache-Control: max-age=3600, immutable"
            origin.responses[path.encode()] = build_response(b"text", *lines)
        yield origin


def configure(directory: Path, origins: list[str], more: str = "") -> str:
    path = directory / "site.toml"
    path.write_text(f'[[site]]\nhosts = ["site.test"]\norigins = {origins}\n{more}\n')
    return f"--config={path}"


def list_hits(node: ServedNode) -> set[bool]:
    responses = (request(node.edge, "GET", path, headers={"Host": "site.test"}) for path in TYPES)
    return {"; hit" in headers["cache-status"] for _, headers, _ in responses}


def fill_cache(node: ServedNode) -> None:
    """Cache all paths, and let them become older than a change that follows."""
    wait_until(lambda: list_hits(node) == {True}, "all paths are cached")
    second = int(time.time())
    wait_until(lambda: time.time() > second + 1, "the second has ended")


@pytest.mark.parametrize(
    ("change", "is_hit"),
    [
        (TTL_RULE, False),
        ("predictive_delivery = true", False),
        ('shield = ["SECOND"]', False),
        ("other origin", False),
        ("additional origin", True),
        ("x_cache = true", True),
    ],
)
def test_reload_outdates_the_responses_that_it_affects(
    tmp_path: Path, change: str, is_hit: bool
) -> None:
    with run_origin() as first, run_origin() as second:
        origins = {"other origin": [second.url], "additional origin": [first.url, second.url]}
        with served(tmp_path, configure(tmp_path, [first.url])) as node:
            fill_cache(node)
            more = "" if change in origins else change.replace("SECOND", second.url)
            configure(tmp_path, origins.get(change, [first.url]), more)
            reload = start_ctl(node, "config", "reload")
            output = reload.communicate()
            assert reload.returncode == 0, output
            assert list_hits(node) == {is_hit}
            wait_until(lambda: list_hits(node) == {True}, "all paths are cached again")


def test_change_while_the_node_is_down_outlasts_another_restart(tmp_path: Path) -> None:
    with run_origin() as origin:
        with served(tmp_path, configure(tmp_path, [origin.url])) as node:
            fill_cache(node)
        with served(tmp_path, configure(tmp_path, [origin.url])) as node:
            assert list_hits(node) == {True}
        with served(tmp_path, configure(tmp_path, [origin.url], TTL_RULE)):
            pass
        with served(tmp_path, configure(tmp_path, [origin.url], TTL_RULE)) as node:
            assert list_hits(node) == {False}


def test_cache_whose_settings_are_unknown_is_revalidated(tmp_path: Path) -> None:
    with run_origin() as origin:
        with served(tmp_path, configure(tmp_path, [origin.url])) as node:
            fill_cache(node)
        next(tmp_path.rglob("site-settings")).unlink()
        with served(tmp_path, configure(tmp_path, [origin.url])) as node:
            assert list_hits(node) == {False}
