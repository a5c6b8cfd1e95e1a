"""A local directory, served by nginx with the recipe's configuration."""

from __future__ import annotations

import pytest

from tests.applications.harness import Site

pytestmark = pytest.mark.slow


@pytest.mark.needs("nginx")
def test_files_are_cached_until_a_purge_and_hidden_files_are_not_served(site: Site) -> None:
    site.write("www/docs/index.html", "first")
    site.write("www/.git/config", "secret")
    (server,) = site.paste("nginx")
    site.start_nginx(server.replace("/srv/www", "www").replace(":9000", f":{site.port}"))
    assert site.shared("/docs/") == "first"
    assert site.fetch("/docs").headers["location"] == "/docs/"
    assert site.fetch("/.git/config").status_code == 404
    site.write("www/docs/index.html", "second")
    assert site.shared("/docs/") == "first"
    site.purge_by_hand()
    assert site.shared("/docs/") == "second"
