"""The recipe `website` in front of nginx."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from tests.support.program import PROGRAM
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from tests.applications.harness import Site


@pytest.mark.needs("nginx")
def test_pages_are_shared_only_by_anonymous_visitors(site: Site) -> None:
    site.start_nginx(
        f"server {{ listen 127.0.0.1:{site.port}; default_type text/html; add_header Vary Cookie; "
        "return 200 'Hello $cookie_user'; }"
    )
    assert "alice" in site.unshared("/", cookie="user=alice")
    assert site.shared("/") == "Hello "
    assert "alice" in site.unshared("/", cookie="user=alice")


@pytest.mark.needs("nginx")
def test_documented_rules_cache_a_site_that_gives_every_visitor_a_session(site: Site) -> None:
    site.start_nginx(
        f"server {{ listen 127.0.0.1:{site.port}; default_type text/html; add_header Vary Cookie; "
        "add_header Set-Cookie session=$request_id; return 200 'Hello $cookie_session'; }"
    )
    site.unshared("/before")
    guide = (ROOT / "docs/guides/caching/cookies.md").read_text()
    (rules,) = re.findall(r"every visitor a session\n.*?```toml(.*?)```", guide, re.DOTALL)
    with (site.folder / "neurocache.toml").open("a") as config:
        config.write(rules)
    site.run(*PROGRAM, "ctl", "config", "reload", "--admin", str(site.node.admin), "--timeout=60s")

    assert "alice" in site.unshared("/", cookie="session=alice")
    assert site.shared("/") == "Hello "
    assert "set-cookie" not in site.fetch("/").headers
    assert "set-cookie" in site.fetch("/", cookie="session=alice").headers
    assert len({site.fetch("/login").headers["set-cookie"] for _ in range(2)}) == 2
