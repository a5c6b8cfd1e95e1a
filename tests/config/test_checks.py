"""Tests of `[site.checks]`."""

from __future__ import annotations

import pytest

from tests.support.site_toml import read_site


@pytest.mark.parametrize("url", ["", "/map.xml", "/?sitemap=1", "https://site.test:8443/map.xml"])
def test_sitemap_is_a_path_or_a_url_of_the_site(url: str) -> None:
    assert read_site(f'checks.sitemap = "{url}"').checks.sitemap == url


@pytest.mark.parametrize(
    "url", ["map.xml", "//other.test/", "ftp://site.test/", "/a b", "/a#b", "http://a@site.test/"]
)
def test_malformed_sitemap_is_rejected(url: str) -> None:
    with pytest.raises(ValueError, match="expected a path like"):
        read_site(f'checks.sitemap = "{url}"')


def test_sitemap_on_another_host_is_rejected() -> None:
    with pytest.raises(ValueError, match="is not in the site's `hosts`"):
        read_site('checks.sitemap = "https://other.test/map.xml"')


def test_checks_do_not_require_prediction() -> None:
    assert read_site("prediction = false\nchecks.origin_percent = 5").has_checks
