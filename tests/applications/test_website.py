"""The recipe `website` in front of nginx."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.applications.harness import Site


@pytest.mark.needs("nginx")
def test_pages_are_shared_only_by_anonymous_visitors(site: Site) -> None:
    site.start_nginx(
        f"server {{ listen 127.0.0.1:{site.port}; default_type text/html; add_header Vary Cookie; "
        "add_header Cache-Control max-age=0; return 200 'Hello $cookie_user'; }"
    )
    assert "alice" in site.unshared("/", cookie="user=alice")
    assert site.shared("/") == "Hello "
    assert "alice" in site.unshared("/", cookie="user=alice")
