"""The recipe `ghost` in front of nginx, which sends Ghost's headers."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.applications.harness import Site


@pytest.mark.needs("nginx")
def test_announced_change_is_visible_when_the_save_returns(site: Site) -> None:
    site.write("www/index.html", "old")
    site.start_nginx(
        f"server {{ listen 127.0.0.1:{site.port}; root www; "
        "add_header Cache-Control 'public, max-age=0'; "
        "location /ghost/ { add_header X-Cache-Invalidate /; return 201; } }"
    )
    assert site.shared("/") == "old"
    site.write("www/index.html", "published")
    assert site.fetch("/ghost/api/admin/posts/", "POST").status_code == 201
    assert {response.text for response in site.visit("/")} == {"published"}
