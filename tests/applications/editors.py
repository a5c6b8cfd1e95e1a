"""Seven sites with about 100 pages each, and the ways in which they change.

Each `change_*` generator yields as soon as a change has taken effect at the origin. It starts with
the changes that no node sees being made, so that no earlier hint helps to find them.
"""

from __future__ import annotations

import html
import json
import re
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import httpx

from tests.applications import mediawiki_site, wordpress_site
from tests.applications.deployment import Deployment, submit_form
from tests.applications.harness import FETCHED, HERE, LONG_S, PASSWORD
from tests.applications.jekyll_site import JekyllSite
from tests.applications.mediawiki_site import LONG_PASSWORD, maintain
from tests.applications.other_sites import run_django, start_django
from tests.applications.static_site import StaticSite
from tests.support.node_process import SLOW_POLL_S, wait_until
from tests.support.ports import reserve_port

LATE_S = 10


class Change(NamedTuple):
    name: str
    path: str
    """One of the pages that have changed."""
    opened_by: httpx.Client | None = None
    """The editor, if they open that page next."""
    saved_s: float | None = None
    """The Unix time of the save, unless it has just returned."""


class Application(NamedTuple):
    recipe: str
    install: Callable[[Deployment], None]
    change: Callable[[Deployment], Iterator[Change]]
    unlisted: list[str]
    """Paths that visitors use although the sitemap lacks them."""
    volatile: str = "^$"
    """A pattern for the parts that differ between two renderings."""


def finish_late(path: str, publish: Callable[[], object]) -> Change:
    """Complete the save that has just returned, as a job queue or a build would."""
    saved_s = time.time()
    time.sleep(LATE_S)
    publish()
    return Change("late save", path, saved_s=saved_s)


def find(pattern: str, response: httpx.Response) -> str:
    return html.unescape(str(re.findall(pattern, response.text)[0]))


# ------------------------------------------------------------------ WordPress

WORDPRESS_API = "/wp-json/wp/v2"
_WORDPRESS_CONTENT = """<?php
require 'wp-load.php';
require 'wp-admin/includes/admin.php';
for ($n = 0; $n < 85; $n++) wp_insert_post([
    'import_id' => 100 + $n, 'post_title' => "Story $n", 'post_status' => 'publish',
    'post_content' => str_repeat("Words of story $n. ", 99), 'tags_input' => ['tag' . $n % 10],
    'post_author' => 1, 'post_date' => gmdate('Y-m-d H:i:s', 1.6e9 + 4e5 * $n)]);
// The order of posts with the same date is undefined.
wp_update_post(['ID' => 1, 'post_date' => '2019-01-01 00:00:00']);
wp_update_post(['ID' => get_page_by_path('locked', OBJECT, 'post')->ID, 'post_date' => '2019-01-02 00:00:00']);
// A scheduled post that is due, and that the next call of wp-cron.php publishes.
$id = wp_insert_post(['post_title' => 'Scheduled', 'post_name' => 'scheduled', 'post_author' => 1,
    'post_status' => 'future', 'post_date' => gmdate('Y-m-d H:i:s', time() + 3600)]);
$due = gmdate('Y-m-d H:i:s', time() - 1);
$wpdb->update($wpdb->posts, ['post_date' => $due, 'post_date_gmt' => $due], ['ID' => $id]);
_set_cron_array([]);
wp_schedule_single_event(time() - 1, 'publish_future_post', [$id]);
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


def log_in_to_wordpress(client: httpx.Client) -> httpx.Client:
    submit_form(client, "/wp-login.php", {"log": "alice", "pwd": PASSWORD})
    client.headers["x-wp-nonce"] = client.get("/wp-admin/admin-ajax.php?action=rest-nonce").text
    return client


def change_wordpress(site: Deployment) -> Iterator[Change]:
    site.origin.get("/wp-cron.php").raise_for_status()
    yield Change("scheduled post", "/scheduled/")
    theme = site.www / "wp-content/themes/twentytwentyone/style.css"
    theme.write_text(re.sub(r"Version: \S+", "Version: 99", theme.read_text(), count=1))
    yield Change("deployment", "/story-1/")

    editor = log_in_to_wordpress(site.open_client())
    fields = {"originalaction": "editpost", "post_title": "By form", "publish": "Publish"}
    submit_form(editor, "/wp-admin/post-new.php", fields, to="post.php")
    yield Change("new page, opened", "/by-form/", editor)
    editor.post(f"{WORDPRESS_API}/posts/120", json={"content": "New"})
    yield Change("edit", "/story-20/")
    editor.post(f"{WORDPRESS_API}/posts/110", json={"content": "New"})
    yield Change("edit, opened", "/story-10/", editor)
    posts = editor.get("/wp-admin/edit.php")
    editor.get(find(r'href="([^"]*post=175&amp;action=trash[^"]*)', posts))
    yield Change("withdrawal", "/story-75/")
    title = find(r"menu-item-title\[\d+\]", editor.get("/wp-admin/nav-menus.php"))
    submit_form(editor, "/wp-admin/nav-menus.php", {title: "Start"}, 200)
    yield Change("menu", "/")
    yield _save_late_in_wordpress(site, editor)


def _save_late_in_wordpress(site: Deployment, editor: httpx.Client) -> Change:
    job, post = log_in_to_wordpress(site.open_direct_client()), f"{WORDPRESS_API}/posts/130"
    editor.post(f"{post}/autosaves", json={"content": "Late"}).raise_for_status()
    return finish_late("/story-30/", lambda: job.post(post, json={"content": "Late"}))


WORDPRESS = Application(
    "wordpress",
    install_wordpress,
    change_wordpress,
    [
        *("/feed/", "/page/2/", "/tag/tag0/feed/", "/category/uncategorized/page/2/"),
        *("/scheduled/", "/by-form/"),
    ],
    r'name="ak_js" value="\d+"',
)

# ------------------------------------------- a front end for WordPress's API

_MORE_CONTENT = """<?php
require 'wp-load.php';
for ($n = 85; $n < 98; $n++) wp_insert_post(['post_title' => "Story $n", 'post_author' => 1,
    'post_status' => 'publish', 'post_date' => gmdate('Y-m-d H:i:s', 1.5e9 + $n)]);
"""


def install_headless(site: Deployment) -> None:
    cms = site.add_cms()
    install_wordpress(cms)
    wordpress_site.call_script(cms, "more.php", _MORE_CONTENT)
    site.write("release", "1")
    site.start(sys.executable, HERE / "headless_site.py", str(site.port), site.url, str(cms.port))


def change_headless(site: Deployment) -> Iterator[Change]:
    """The editor has no session on the front end, and so opens no page there."""
    cms = site.cms
    assert cms is not None
    cms.origin.get("/wp-cron.php").raise_for_status()
    yield Change("scheduled post", "/scheduled/")
    site.write("release", "2")
    yield Change("deployment", "/story-1/")

    editor = log_in_to_wordpress(cms.open_client())
    editor.post(f"{WORDPRESS_API}/posts/120", json={"content": "New"})
    yield Change("edit", "/story-20/")
    editor.delete(f"{WORDPRESS_API}/posts/140")
    yield Change("withdrawal", "/story-40/")
    editor.post(f"{WORDPRESS_API}/pages/2", json={"title": "Start"})
    yield Change("menu", "/")
    yield _save_late_in_wordpress(cms, editor)


HEADLESS = Application("website", install_headless, change_headless, ["/scheduled/"])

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
    wait_until(
        lambda: client.get(setup).is_success,
        "Ghost has created its database",
        poll_s=SLOW_POLL_S,
        deadline_s=LONG_S,
    )
    client.post(setup, json={"setup": [_GHOST_USER | {"blogTitle": "Blog"}]}).raise_for_status()
    log_in_to_ghost(client)
    # Ghost would download this image for each page, to find its size.
    _set_in_ghost(client, "cover_image", "")
    _update_in_ghost(client, "coming-soon", feature_image=None)
    for n in range(95):
        _publish_in_ghost(
            client, f"Story {n}", published_at=f"2020-01-01T0{n // 60}:{n % 60:02}:00.000Z"
        )
    _publish_in_ghost(
        client, "Scheduled", status="scheduled", published_at="2099-01-01T00:00:00.000Z"
    )


def log_in_to_ghost(client: httpx.Client) -> httpx.Client:
    client.headers["origin"] = f"http://{client.base_url.host}"
    fields = {"username": _GHOST_USER["email"], "password": LONG_PASSWORD}
    client.post(f"{_GHOST_API}/session/", json=fields).raise_for_status()
    return client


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


def change_ghost(site: Deployment) -> Iterator[Change]:
    """Ghost's admin site has no forms: it uses this API."""
    # Ghost's scheduler cannot resolve the site's host, so this client takes its place.
    job = log_in_to_ghost(site.open_direct_client())
    _update_in_ghost(job, "scheduled", status="published", published_at="2021-01-01T00:00:00.000Z")
    yield Change("scheduled post", "/scheduled/")
    job.put(f"{_GHOST_API}/themes/casper/activate/").raise_for_status()
    yield Change("deployment", "/story-1/")

    editor = log_in_to_ghost(site.open_client())
    _publish_in_ghost(editor, "By API")
    yield Change("new page, opened", "/by-api/", editor)
    _update_in_ghost(editor, "story-10", title="New")
    yield Change("edit", "/story-10/")
    _update_in_ghost(editor, "story-94", status="draft")
    yield Change("withdrawal", "/story-94/")
    _set_in_ghost(editor, "navigation", json.dumps([{"label": "Start", "url": "/"}]))
    yield Change("menu", "/")
    _publish_in_ghost(editor, "Draft", status="draft")
    yield finish_late("/story-30/", lambda: _update_in_ghost(job, "story-30", title="Late"))


GHOST = Application(
    "ghost",
    install_ghost,
    change_ghost,
    ["/rss/", "/page/2/", "/author/alice/page/2/", "/scheduled/", "/by-api/"],
    "<lastBuildDate>.*?<",
)

# ------------------------------------------------------------------ MediaWiki


def install_mediawiki(site: Deployment) -> None:
    mediawiki_site.install_stock(site, "$wgUseCdn = true;")
    texts = {n: f"Words of story {n}. " * 99 + f"[[Story {(n + 1) % 99}]]" for n in range(99)}
    texts[40] += "[[Category:Stories]]"
    files = [str(site.write(f"texts/Story {n}", text)) for n, text in texts.items()]
    maintain(site, "importTextFiles.php", *files)
    maintain(site, "runJobs.php")
    maintain(site, "generateSitemap.php", f"--fspath={site.www}", "--urlpath=/", "--identifier=a")
    site.write("www/robots.txt", f"Sitemap: {site.url}/sitemap-index-a.xml")
    _edit_by_script(site, "Category:Stories", "Newer than the sitemap")


def _edit_by_script(site: Deployment, title: str, text: str) -> None:
    maintain(site, "importTextFiles.php", "--overwrite", str(site.write(f"texts/{title}", text)))


def change_mediawiki(site: Deployment) -> Iterator[Change]:
    """MediaWiki schedules nothing itself, and its sitemap is a file that no edit changes."""
    _edit_by_script(site, "Main Page", "Article of the day")
    yield Change("scheduled post", "/wiki/Main_Page")
    with (site.www / "LocalSettings.php").open("a") as settings:
        settings.write("$wgDefaultSkin = 'monobook';")
    saved_s = time.time()
    wait_until(
        lambda: "skin-monobook" in site.origin.get("/wiki/Story_1").text,
        "PHP has read the new settings",
        poll_s=SLOW_POLL_S,
    )
    yield Change("deployment", "/wiki/Story_1", saved_s=saved_s)

    editor = site.open_client()
    fields = {"wpName": "Alice", "wpPassword": LONG_PASSWORD}
    submit_form(editor, "/index.php?title=Special:UserLogin", fields)
    tokens = editor.get("/api.php?action=query&meta=tokens&format=json").json()["query"]["tokens"]

    def call(**fields: str) -> None:
        editor.post("/api.php", data=fields | {"format": "json", "token": tokens["csrftoken"]})

    submit_form(editor, "/index.php?title=Story_10&action=edit", {"wpTextbox1": "New"})
    yield Change("edit, opened", "/wiki/Story_10", editor)
    call(action="edit", title="Story_20", text="New")
    yield Change("edit", "/wiki/Story_20")
    submit_form(editor, "/index.php?title=Story_40&action=delete", {"wpReason": "Old"}, 200)
    yield Change("withdrawal", "/wiki/Story_40")
    menu = {"wpTextbox1": "* navigation\n** Story 1|Start"}
    submit_form(editor, "/index.php?title=MediaWiki:Sidebar&action=edit", menu)
    yield Change("menu", "/wiki/Main_Page")
    call(action="edit", title="User:Alice/Draft", text="Late")
    yield finish_late("/wiki/Story_30", lambda: _edit_by_script(site, "Story 30", "Late"))


MEDIAWIKI = Application(
    "mediawiki",
    install_mediawiki,
    change_mediawiki,
    ["/wiki/Category:Stories"],
    r'(?s)<!--.*?-->|"wgRequestId":\s*"[^"]*"|"wg(PageParseReport|BackendResponseTime)".*?</script>',
)

# -------------------------------------------------------------------- Wagtail


def log_in_to_wagtail(client: httpx.Client) -> httpx.Client:
    submit_form(client, "/admin/login/", {"username": "alice", "password": PASSWORD})
    client.headers["x-csrftoken"] = client.cookies["csrftoken"]
    return client


def change_wagtail(site: Deployment) -> Iterator[Change]:
    """Wagtail's `lastmod` is a date, so it does not show the second edit of a day."""
    run_django(site, "wagtail", "publish_scheduled")
    yield Change("scheduled post", "/scheduled/")
    template = site.folder / "wagtailcore/page.html"
    template.write_text(f'<link rel="stylesheet" href="/static/2.css">{template.read_text()}')
    yield Change("deployment", "/a/")

    editor = log_in_to_wagtail(site.open_client())
    fields = {"title": "New", "action-publish": "1"}
    submit_form(editor, "/admin/pages/add/blog/story/2/", fields | {"slug": "by-form"})
    yield Change("new page, opened", "/by-form/", editor)
    submit_form(editor, "/admin/pages/3/edit/", fields)
    yield Change("edit, opened", "/a/", editor)
    submit_form(editor, "/admin/pages/3/edit/", fields | {"title": "Newer"})
    yield Change("edit", "/a/")
    editor.post("/admin/pages/4/unpublish/")
    yield Change("withdrawal", "/b/")
    submit_form(editor, "/admin/pages/5/edit/", fields | {"show_in_menus": "on"})
    yield Change("menu", "/c/")
    job = log_in_to_wagtail(site.open_direct_client())
    submit_form(editor, "/admin/pages/3/edit/", {"title": "Late"})
    late = fields | {"title": "Late"}
    yield finish_late("/a/", lambda: submit_form(job, "/admin/pages/3/edit/", late))


WAGTAIL = Application(
    "website",
    lambda site: start_django(site, "wagtail"),
    change_wagtail,
    ["/scheduled/", "/by-form/"],
)

# ------------------------------------------------- static files behind nginx


def install_static(site: Deployment) -> None:
    StaticSite(site).deploy()
    site.start_nginx()


def change_static(site: Deployment) -> Iterator[Change]:
    """Every change is a new build and a call of rsync, so no node sees a write request."""
    source = StaticSite(site)
    source.write("scheduled", "On time")
    source.deploy()
    yield Change("scheduled post", "/scheduled/")
    source.stylesheet = "/style-2.css"
    source.deploy()
    yield Change("deployment", "/story-1/")
    source.write("story-20", "New")
    source.deploy()
    yield Change("edit", "/story-20/")
    del source.posts["story-40"]
    source.deploy()
    yield Change("withdrawal", "/story-40/")
    source.menu = "Start"
    source.deploy()
    yield Change("menu", "/")
    source.write("story-30", "Late")
    source.deploy("--exclude=/story-30/")
    yield finish_late("/story-30/", source.deploy)


STATIC = Application("website", install_static, change_static, ["/scheduled/"])

# --------------------------------------------------------------------- Jekyll


def install_jekyll(site: Deployment) -> None:
    source = JekyllSite(site)
    source.create()
    source.deploy()
    site.start_nginx()


def change_jekyll(site: Deployment) -> Iterator[Change]:
    """Only the validators of the front page and the sitemap show the correction of an old post."""
    source = JekyllSite(site)
    source.write(20, "Corrected")
    source.deploy()
    yield Change("correction", "/story-20/")
    source.remove(40)
    source.deploy()
    yield Change("withdrawal", "/story-40/")
    source.set_title("Journal")
    site.write("source/style.css", "body { margin: 1em }")
    source.deploy()
    yield Change("menu and stylesheet", "/style.css")


JEKYLL = Application("website", install_jekyll, change_jekyll, ["/style.css"])
