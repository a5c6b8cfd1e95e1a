"""With only a recipe, applications are cached in spite of harmless headers or a subdirectory."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import pytest

from neuro.features.advice.fixes import make_fix
from tests.applications import editors, other_sites
from tests.applications.deployment import Deployment, open_deployment
from tests.applications.harness import LONG_S, PASSWORD, is_hit
from tests.applications.scenario import CURRENT_S
from tests.support.node_process import SLOW_POLL_S, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable

pytestmark = pytest.mark.slow


def wait_for(is_true: Callable[[], object], what: str) -> None:
    wait_until(is_true, what, poll_s=SLOW_POLL_S, deadline_s=LONG_S)


def wait_until_warm(site: Deployment, page_count: int) -> None:
    def is_warm() -> bool:
        checks = site.read_checks()
        return bool(checks and checks["cached"] >= page_count and not checks["due"])

    wait_for(is_warm, f"{page_count} pages are cached")


def test_plone_is_cached_with_the_offered_rule() -> None:
    """Plone sends an `Expires` in the past."""
    rule = make_fix("override_ttl", ["max-age=0"])["lines"]
    with open_deployment() as site:
        other_sites.start_plone(site)
        site.start_nodes("website", rules="\n".join(rule))

        def is_cached(path: str) -> bool:
            return is_hit(site.view(path).raise_for_status())

        # Without a sitemap, a page is stored once the node has read a link to it.
        for path in other_sites.PLONE_PAGES:
            wait_until(partial(is_cached, path), f"{path} is cached")
        alice = site.open_client()
        alice.auth = ("alice", PASSWORD)
        assert alice.get("/stories/secret").is_success
        assert site.view("/stories/secret").is_redirect


def test_django_cms_is_cached_before_the_first_view() -> None:
    with open_deployment() as site:
        other_sites.start_django_cms(site)
        site.start_nodes("website")
        wait_until_warm(site, len(other_sites.DJANGO_CMS_PAGES))
        browser = site.open_client()
        for path in ("/", "/favicon.ico"):
            browser.get(path, follow_redirects=True)
        assert not [path for path in other_sites.DJANGO_CMS_PAGES if not is_hit(browser.get(path))]


def test_trac_is_not_cached_because_each_page_starts_a_session() -> None:
    with open_deployment() as site:
        other_sites.start_trac(site)
        site.start_nodes("website")
        views = [site.view(path) for path in other_sites.TRAC_PAGES * 2]
        assert len({view.cookies["trac_session"] for view in views}) == len(views)


@pytest.mark.real_deadlines
def test_wordpress_without_a_sitemap_caches_linked_pages_and_shows_their_changes() -> None:
    paths = ["/", "/story-84/", "/tag/tag4/", "/category/uncategorized/", "/feed/"]
    with open_deployment() as site:
        editors.install_wordpress(site)
        plugin = "<?php add_filter('wp_sitemaps_enabled', '__return_false');"
        site.write("www/wp-content/mu-plugins/no-sitemap.php", plugin)
        site.start_nodes("wordpress")
        wait_for(lambda: all(is_hit(site.view(path)) for path in paths), "the pages are cached")
        assert 'id="commentform"' in site.view("/story-84/").text
        searches = [site.view("/?s=story") for _ in range(3)]
        assert all("detail=unpublished" in each.headers["cache-status"] for each in searches)

        def is_current() -> bool:
            views = [site.view(path) for path in paths]
            return all("Renamed" in each.text and is_hit(each) for each in views)

        editor = editors.log_in_to_wordpress(site.open_client())
        post = f"{editors.WORDPRESS_API}/posts/184"
        editor.post(post, json={"title": "Renamed"}).raise_for_status()
        wait_until(is_current, "the edit appears", poll_s=SLOW_POLL_S, deadline_s=CURRENT_S)


def test_wordpress_in_a_subdirectory() -> None:
    with open_deployment("/blog") as site:
        editors.install_wordpress(site)
        site.start_nodes("wordpress")
        site.view("/story-1/").raise_for_status()  # Only visitors show the directory.
        wait_until_warm(site, 85)
        assert is_hit(site.view("/story-2/")) and is_hit(site.view("/"))

        editor = editors.log_in_to_wordpress(site.open_client())
        assert "Dashboard" in editor.get("/wp-admin/").text
        draft = editor.post(f"{editors.WORDPRESS_API}/posts", json={"title": "Unfinished"}).json()
        preview = f"/?p={draft['id']}&preview=true"
        assert "Unfinished" in editor.get(preview).text
        assert "Unfinished" not in site.view(preview).text
        for path in ("/wp-admin/", "/wp-login.php") * 2:
            assert not is_hit(site.view(path))
        site.view("/wp-includes/css/buttons.css")
        assert is_hit(editor.get("/wp-includes/css/buttons.css"))

        # Only the probe of the front page can show this change.
        job = editors.log_in_to_wordpress(site.open_direct_client())
        job.post(f"{editors.WORDPRESS_API}/settings", json={"title": "Renamed"}).raise_for_status()
        wait_for(lambda: site.read_checks()["changes"], "the change is found")
        wait_for(lambda: "Renamed" in site.view("/story-2/").text, "the change appears")


def test_ghost_in_a_subdirectory() -> None:
    with open_deployment("/blog") as site:
        editors.install_ghost(site)
        site.start_nodes("ghost")
        site.view("/story-1/").raise_for_status()
        wait_until_warm(site, 95)
        assert is_hit(site.view("/story-2/"))

        editor = editors.log_in_to_ghost(site.open_client())
        posts = {"posts": [{"title": "Unfinished", "status": "draft"}]}
        (draft,) = editor.post("/ghost/api/admin/posts/", json=posts).json()["posts"]
        preview = f"/p/{draft['uuid']}/"
        assert "Unfinished" in site.view(preview).text
        for path in ("/ghost/", preview) * 2:
            response = site.view(path).raise_for_status()
            assert "fwd=bypass" in response.headers["cache-status"], path
