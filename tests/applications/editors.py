"""Four content management systems with about 100 pages each, and what their editors do.

Each `edit_*` generator publishes, edits, withdraws and changes the menu. As soon as a save has
returned, it yields the path of a page that this has changed.
"""

from __future__ import annotations

import html
import json
import re
import shutil
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import httpx

from tests.applications import mediawiki_site, wordpress_site
from tests.applications.deployment import Deployment, submit_form
from tests.applications.harness import FETCHED, PASSWORD
from tests.applications.mediawiki_site import LONG_PASSWORD, maintain
from tests.applications.other_sites import start_django
from tests.support.node_process import SLOW_POLL_S, wait_until
from tests.support.ports import reserve_port


class Application(NamedTuple):
    recipe: str
    install: Callable[[Deployment], None]
    log_in: Callable[[httpx.Client], None]
    edits: list[Callable[[httpx.Client], Iterator[str]]]
    unlisted: list[str]
    """Paths that visitors use although the sitemap lacks them."""
    volatile: str = "^$"
    """A pattern for the parts that differ between two renderings."""


def find(pattern: str, response: httpx.Response) -> str:
    return html.unescape(str(re.findall(pattern, response.text)[0]))


# ------------------------------------------------------------------ WordPress

_WORDPRESS_CONTENT = """<?php
require 'wp-load.php';
require 'wp-admin/includes/admin.php';
for ($n = 0; $n < 85; $n++) wp_insert_post([
    'import_id' => 100 + $n, 'post_title' => "Story $n", 'post_status' => 'publish',
    'post_content' => str_repeat("Words of story $n. ", 99), 'tags_input' => ['tag' . $n % 10],
    'post_author' => 1, 'post_date' => gmdate('Y-m-d H:i:s', 1.6e9 + 4e5 * $n)]);
activate_plugin('akismet/akismet.php');
switch_theme('twentytwentyone');
delete_option('theme_switched');
$menu = wp_create_nav_menu('Main');
wp_update_nav_menu_item($menu, 0,
    ['menu-item-title' => 'Home', 'menu-item-url' => '/', 'menu-item-status' => 'publish']);
set_theme_mod('nav_menu_locations', ['primary' => $menu]);
update_option('widget_recent-posts', [2 => [], '_multiwidget' => 1]);
update_option('sidebars_widgets', ['sidebar-1' => ['recent-posts-2'], 'array_version' => 3]);
"""


def install_wordpress(site: Deployment) -> None:
    wordpress_site.install_stock(site)
    wordpress_site.call_script(site, "content.php", _WORDPRESS_CONTENT)
    page = site.origin.get("/story-1/").text
    assert all(each in page for each in ("ak_js", "Recent Posts", "primary-menu-list")), page


def log_in_to_wordpress(client: httpx.Client) -> None:
    submit_form(client, "/wp-login.php", {"log": "alice", "pwd": PASSWORD})
    client.headers["x-wp-nonce"] = client.get("/wp-admin/admin-ajax.php?action=rest-nonce").text


def edit_wordpress_forms(client: httpx.Client) -> Iterator[str]:
    fields = {"originalaction": "editpost", "post_title": "By form", "publish": "Publish"}
    submit_form(client, "/wp-admin/post-new.php", fields, to="post.php")
    yield "/by-form/"
    fields |= {"content": "New"}
    submit_form(client, "/wp-admin/post.php?post=110&action=edit", fields, to="post.php")
    yield "/story-10/"
    posts = client.get("/wp-admin/edit.php")
    client.get(find(r'href="([^"]*post=175&amp;action=trash[^"]*)', posts))
    yield "/story-75/"
    quick_edit = {
        "action": "inline-save",
        "post_ID": "176",
        "post_type": "post",
        "_status": "draft",
        "screen": "edit-post",
        "post_view": "list",
    }
    quick_edit["_inline_edit"] = find(r'name="_inline_edit" value="(\w+)', posts)
    headers = {"referer": str(posts.url), "accept": "text/html, */*; q=0.01"}
    client.post("/wp-admin/admin-ajax.php", data=quick_edit, headers=headers)
    yield "/story-76/"
    title = find(r"menu-item-title\[\d+\]", client.get("/wp-admin/nav-menus.php"))
    submit_form(client, "/wp-admin/nav-menus.php", {title: "Start"}, 200)
    yield "/"


def edit_wordpress_api(client: httpx.Client) -> Iterator[str]:
    api = "/wp-json/wp/v2"
    client.post(f"{api}/posts", json={"title": "By API", "status": "publish"})
    yield "/by-api/"
    client.post(f"{api}/posts/120", json={"content": "New"})
    yield "/story-20/"
    client.delete(f"{api}/posts/184")
    yield "/story-84/"
    (item,) = client.get(f"{api}/menu-items").json()
    client.post(f"{api}/menu-items/{item['id']}", json={"title": "Front page"})
    yield "/"


WORDPRESS = Application(
    "wordpress",
    install_wordpress,
    log_in_to_wordpress,
    [edit_wordpress_forms, edit_wordpress_api],
    ["/feed/", "/page/2/", "/by-form/", "/by-api/"],
    r'name="ak_js" value="\d+"',
)

# ---------------------------------------------------------------------- Ghost

_GHOST_API = "/ghost/api/admin"
_GHOST_USER = {"name": "Alice", "email": "alice@example.org", "password": LONG_PASSWORD}


def install_ghost(site: Deployment) -> None:
    ghost, port = FETCHED / "ghost", reserve_port()
    site.start_mariadb("ghost", port)
    shutil.copytree(ghost / "content", site.www, dirs_exist_ok=True)
    connection = {"host": "127.0.0.1", "port": port, "user": "any", "database": "ghost"}
    config = {
        "url": site.url,
        "server": {"port": site.port},
        "database": {"client": "mysql", "connection": connection},
        "paths": {"contentPath": str(site.www)},
        "logging": {"level": "error", "transports": ["stdout"]},
        "privacy": {"useTinfoil": True},
        "mail": {"transport": "stub"},
        "security": {"staffDeviceVerification": False},
    }
    site.write("config.production.json", json.dumps(config))
    (site.folder / "current").symlink_to(ghost)  # The layout of Ghost-CLI.
    site.start(ghost / "node/bin/node", ghost / "index.js", NODE_ENV="production")
    client, setup = site.open_client(), f"{_GHOST_API}/authentication/setup/"
    wait_until(lambda: client.get(setup).is_success, "Ghost has started", poll_s=SLOW_POLL_S)
    client.post(setup, json={"setup": [_GHOST_USER | {"blogTitle": "Blog"}]}).raise_for_status()
    log_in_to_ghost(client)
    # Ghost would download this image for each page, to find its size.
    _set_in_ghost(client, "cover_image", "")
    _update_in_ghost(client, "coming-soon", feature_image=None)
    for n in range(95):
        _publish_in_ghost(
            client, f"Story {n}", published_at=f"2020-01-01T0{n // 60}:{n % 60:02}:00.000Z"
        )


def log_in_to_ghost(client: httpx.Client) -> None:
    client.headers["origin"] = str(client.base_url)
    fields = {"username": _GHOST_USER["email"], "password": LONG_PASSWORD}
    client.post(f"{_GHOST_API}/session/", json=fields).raise_for_status()


def _publish_in_ghost(client: httpx.Client, title: str, **fields: Any) -> None:
    post = {"title": title, "status": "published", **fields}
    client.post(f"{_GHOST_API}/posts/", json={"posts": [post]}).raise_for_status()


def _update_in_ghost(client: httpx.Client, slug: str, **fields: Any) -> None:
    (post,) = client.get(f"{_GHOST_API}/posts/slug/{slug}/").json()["posts"]
    fields["updated_at"] = post["updated_at"]
    client.put(f"{_GHOST_API}/posts/{post['id']}/", json={"posts": [fields]}).raise_for_status()


def _set_in_ghost(client: httpx.Client, key: str, value: str) -> None:
    settings = [{"key": key, "value": value}]
    client.put(f"{_GHOST_API}/settings/", json={"settings": settings}).raise_for_status()


def edit_ghost_api(client: httpx.Client) -> Iterator[str]:
    """Ghost's admin site has no forms: it uses this API."""
    _publish_in_ghost(client, "By API")
    yield "/by-api/"
    _update_in_ghost(client, "story-10", title="New")
    yield "/story-10/"
    _update_in_ghost(client, "story-94", status="draft")
    yield "/story-94/"
    _set_in_ghost(client, "navigation", json.dumps([{"label": "Start", "url": "/"}]))
    yield "/"


GHOST = Application(
    "ghost",
    install_ghost,
    log_in_to_ghost,
    [edit_ghost_api],
    ["/rss/", "/page/2/", "/by-api/"],
    "<lastBuildDate>.*?<",
)

# ------------------------------------------------------------------ MediaWiki


def install_mediawiki(site: Deployment) -> None:
    mediawiki_site.install_stock(site)
    texts = {n: f"Words of story {n}. " * 99 + f"[[Story {(n + 1) % 99}]]" for n in range(99)}
    files = [str(site.write(f"texts/Story {n}", text)) for n, text in texts.items()]
    maintain(site, "importTextFiles.php", *files)
    maintain(site, "runJobs.php")
    maintain(site, "generateSitemap.php", f"--fspath={site.www}", "--urlpath=/", "--identifier=a")
    site.write("www/robots.txt", f"Sitemap: {site.url}/sitemap-index-a.xml")


def log_in_to_mediawiki(client: httpx.Client) -> None:
    fields = {"wpName": "Alice", "wpPassword": LONG_PASSWORD}
    submit_form(client, "/index.php?title=Special:UserLogin", fields)


def edit_mediawiki_forms(client: httpx.Client) -> Iterator[str]:
    for title in ("By_form", "Story_10"):
        submit_form(client, f"/index.php?title={title}&action=edit", {"wpTextbox1": "New"})
        yield f"/wiki/{title}"
    submit_form(client, "/index.php?title=Story_30&action=delete", {"wpReason": "Old"}, 200)
    yield "/wiki/Story_30"
    menu = {"wpTextbox1": "* navigation\n** Story 1|Start"}
    submit_form(client, "/index.php?title=MediaWiki:Sidebar&action=edit", menu)
    yield "/wiki/Main_Page"


def edit_mediawiki_api(client: httpx.Client) -> Iterator[str]:
    tokens = client.get("/api.php?action=query&meta=tokens&format=json").json()["query"]["tokens"]

    def call(**fields: str) -> None:
        client.post("/api.php", data=fields | {"format": "json", "token": tokens["csrftoken"]})

    for title in ("By_API", "Story_20"):
        call(action="edit", title=title, text="New")
        yield f"/wiki/{title}"
    call(action="edit", title="MediaWiki:Sidebar", text="* navigation\n** Story 2|Begin")
    yield "/wiki/Main_Page"
    call(action="delete", title="Story_40")
    yield "/wiki/Story_40"


MEDIAWIKI = Application(
    "mediawiki",
    install_mediawiki,
    log_in_to_mediawiki,
    [edit_mediawiki_forms, edit_mediawiki_api],
    ["/wiki/By_form", "/wiki/By_API"],
    r'(?s)<!--.*?-->|"wgRequestId":\s*"[^"]*"|"wg(PageParseReport|BackendResponseTime)".*?</script>',
)

# -------------------------------------------------------------------- Wagtail


def log_in_to_wagtail(client: httpx.Client) -> None:
    submit_form(client, "/admin/login/", {"username": "alice", "password": PASSWORD})
    client.headers["x-csrftoken"] = client.cookies["csrftoken"]


def edit_wagtail_forms(client: httpx.Client) -> Iterator[str]:
    fields = {"title": "New", "action-publish": "1"}
    submit_form(client, "/admin/pages/add/blog/story/2/", fields | {"slug": "by-form"})
    yield "/by-form/"
    submit_form(client, "/admin/pages/3/edit/", fields)
    yield "/a/"
    client.post("/admin/pages/4/unpublish/")
    yield "/b/"
    submit_form(client, "/admin/pages/5/edit/", fields | {"show_in_menus": "on"})
    yield "/c/"


def edit_wagtail_api(client: httpx.Client) -> Iterator[str]:
    client.cookies.clear()
    client.headers["authorization"] = f"Bearer {PASSWORD}"
    api, meta = "/api/v3/pages", {"type": "blog.Story", "action": "publish"}
    client.post(f"{api}/", json={"title": "New", "slug": "by-api", "meta": meta | {"parent_id": 2}})
    yield "/by-api/"
    client.patch(f"{api}/3/", json={"title": "Newer", "meta": meta})
    yield "/a/"
    client.post(f"{api}/6/actions/unpublish/")
    yield "/new/"
    client.patch(f"{api}/5/", json={"title": "Start", "meta": meta})
    yield "/c/"


WAGTAIL = Application(
    "website",
    lambda site: start_django(site, "wagtail"),
    log_in_to_wagtail,
    [edit_wagtail_forms, edit_wagtail_api],
    ["/by-form/", "/by-api/"],
)
