"""Fixtures for a node with an application's recipe, and a browser.

`make test-all` runs only the tests that need no download.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.applications.harness import Site, open_site
from tests.web.browser import open_browser

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from playwright.async_api import Browser

# These run only when named explicitly. `make test-applications` does so and installs their
# dependencies.
collect_ignore = [
    f"test_{name}.py"
    for name in (
        "added_sites",
        "caching_advice",
        "forged_saves",
        "fragments",
        "freshness",
        "freshness_in_clusters",
        "mediawiki",
        "nextjs",
        "oauth2_proxy",
        "parsers",
        "php",
        "real_sites",
        "registry",
        "ssh",
        "video",
        "webdav",
        "website_privacy",
        "wordpress",
    )
]


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    """Start a node with the recipe that the test file is named after."""
    with open_site(request.path.stem.removeprefix("test_")) as opened:
        yield opened


@pytest.fixture
async def browser() -> AsyncIterator[Browser]:
    async with open_browser("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost") as opened:
        yield opened
