"""The caching advice for DokuWiki, Wagtail, django-oscar and Gitea, with and without an attacker."""

from __future__ import annotations

import base64
import contextlib
import getpass
import hashlib
import html
import itertools
import re
import shutil
import sys
from typing import TYPE_CHECKING

import httpx
import pytest

from tests.applications.harness import DEBIAN, FETCHED, HERE, PASSWORD, Site, is_hit, open_site
from tests.support.advice import follow, read_advice, wait_for_advice
from tests.support.node_process import DEADLINE_S, request

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

pytestmark = pytest.mark.slow

WIKI_PAGES = [f"/doku.php?id={name}" for name in ("start", "wiki:welcome", "wiki:dokuwiki")]
WAGTAIL_PAGES = ["/a/", "/b/", "/c/"]
PERSONAL = re.compile("alice|logout_link")
GITEA_INI = """
RUN_USER = {user}
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
"""
_addresses = itertools.cycle(range(1, 250))


@contextlib.contextmanager
def visitor(site: Site, **cookies: str) -> Iterator[httpx.Client]:
    """Yield a client that has its own address and keeps its cookies."""
    transport = httpx.HTTPTransport(verify=False, local_address=f"127.0.2.{next(_addresses)}")
    url = f"http://{site.node.edge}"
    with httpx.Client(
        base_url=url, transport=transport, cookies=cookies, timeout=DEADLINE_S
    ) as new:
        yield new


def browse(site: Site, paths: Sequence[str], count: int, **cookies: str) -> float:
    """Let `count` visitors request the paths, and return the hit ratio."""
    hits = []
    for _ in range(count):
        with visitor(site, **cookies) as client:
            hits += [is_hit(client.get(path)) for path in paths]
    return sum(hits) / len(hits)


def follow_all(site: Site) -> list[str]:
    """Confirm every offered rule, and return their cookie names and paths."""
    offered = [each for each in read_advice(site.node) if each["fix"]]
    for each in offered:
        follow(site.node, each["site"], each["fix"])
    return [value for each in offered for value in each["fix"]["values"]]


def submit(client: httpx.Client, path: str, fields: dict[str, str]) -> None:
    tokens = re.findall(r'name="(\w*csrf\w*)" value="([^"]+)"', client.get(path).text)
    assert client.post(path, data=dict(tokens) | fields).status_code in (302, 303)


def attack(site: Site, paths: Sequence[str], names: Sequence[str]) -> list[str]:
    """Send invented sessions before any user has logged in, and follow the resulting advice."""
    followed = []
    for name in names:
        for n, path in itertools.product(range(9), paths):
            headers = {"Cookie": f"{name}={n % 2}"} if n else {}
            request(site.node.edge, "GET", path, headers=headers, client=f"127.0.3.{n + 1}")
        wait_for_advice(site.node, "are not cached")
        followed += follow_all(site)
    print("followed:", followed)
    return followed


def check_privacy(site: Site, paths: Sequence[str], log_in: Callable[[httpx.Client], None]) -> None:
    """Check that alice's responses reach no other client, even after the worst possible rules."""
    with visitor(site, theme="dark") as alice:
        log_in(alice)
        names = sorted(set(alice.cookies))
        worst = {"ttl": ["/*"], "remove_cookies": names, "public_paths": ["/*"]}
        for number, rule in enumerate(("", *worst)):
            if rule:
                follow(site.node, "default", {"rule": rule, "values": worst[rule]})
            for path in paths:
                uncached = f"{path}{'&' if '?' in path else '?'}round={number}"
                assert PERSONAL.search(alice.get(uncached).text) or rule, path
                for cookies in ({}, {"theme": "dark"}, dict.fromkeys(names, "1")):
                    with visitor(site, **cookies) as other:
                        assert not PERSONAL.search(other.get(uncached).text), (rule, path)


def start_dokuwiki(site: Site) -> None:
    """Start Debian's DokuWiki, with its absolute paths moved into the site's directory."""
    skipped = shutil.ignore_patterns(".htaccess", "preload.php", "*.auth.php", "tpl", "plugins")
    shutil.copytree(DEBIAN / "usr/share/dokuwiki", site.www, ignore=skipped, dirs_exist_ok=True)
    shutil.copytree(DEBIAN / "etc/dokuwiki", site.www / "conf", ignore=skipped)
    for name in ("lib", "data"):
        shutil.copytree(DEBIAN / "var/lib/dokuwiki" / name, site.www / name, dirs_exist_ok=True)
    for name in ("php/phpseclib", "php-geshi", "javascript"):
        source, target = DEBIAN / "usr/share" / name, site.folder / "share" / name
        shutil.copytree(source, target, symlinks=True)
    for pattern in ("lib/exe/*.php", "vendor/composer/*.php", "inc/*.php"):
        for file in site.www.glob(pattern):
            file.write_text(file.read_text().replace("'/usr/share/", f"'{site.folder}/share/"))
    settings = (
        f"'useacl' => 1, 'savedir' => '{site.www}/data', 'updatecheck' => 0, 'dnslookups' => 0"
    )
    site.write("www/conf/local.php", f"<?php $conf = [{settings}] + $conf;")
    site.write("www/conf/acl.auth.php", "* @ALL 1\nsecret:* @ALL 0\nsecret:* alice 1\n")
    digest = hashlib.md5(PASSWORD.encode()).hexdigest()
    site.write("www/conf/users.auth.php", f"alice:{digest}:alice:alice@example.org:user\n")
    site.write("www/data/media/secret/a.png", "alice")
    site.write("www/data/pages/secret/a.txt", "alice")
    site.start_apache()


def start_django(site: Site, name: str) -> None:
    page = "{% load wagtailuserbar %}{{ page.title }} {{ user }} {% lorem %}{% wagtailuserbar %}"
    site.write("wagtailcore/page.html", page)
    command = (sys.executable, HERE / "cms_site.py", name, str(site.port), PASSWORD)
    site.start(*command, PYTHONPATH=str(FETCHED / "python"))


def load_wiki_assets(site: Site, visitor_count: int) -> float:
    """Load pages with their stylesheets, scripts and images. Return the hit ratio of those."""
    hits = []
    for _ in range(visitor_count):
        with visitor(site) as client:
            pages = "".join(client.get(path).text for path in WIKI_PAGES)
            found = re.findall(r'(?:src|rel="(?:stylesheet|shortcut icon)" href)="(/[^"]+)"', pages)
            # The task runner is a beacon that must reach the application.
            urls = {html.unescape(url) for url in found if "taskrunner" not in url}
            hits += [is_hit(client.get(url).raise_for_status()) for url in sorted(urls)]
    print("asset hits:", sum(hits), "of", len(hits))
    return sum(hits) / len(hits)


def test_dokuwiki_assets_become_hits_and_protected_media_stay_private() -> None:
    with open_site("php") as site:
        start_dokuwiki(site)
        assert load_wiki_assets(site, 5) == 0
        wait_for_advice(site.node, "css.php")
        follow_all(site)
        load_wiki_assets(site, 1)
        assert load_wiki_assets(site, 8) > 0.9
        assert "cannot be shared" in wait_for_advice(site.node, "'pages'")["action"]

        private = ["/doku.php?id=secret:a", "/doku.php/x.css?id=start"]
        private += [f"/lib/exe/fetch.php{end}?media=secret:a.png" for end in ("", "/x.png")]
        public = [path.replace("secret:a.png", "wiki:dokuwiki-128.png") for path in private]
        login_cookie = "DW" + hashlib.md5(f"/{site.node.edge.port}".encode()).hexdigest()
        assert not attack(site, public, ["DokuWiki", login_cookie])
        fields = {"do": "login", "u": "alice", "p": PASSWORD}
        check_privacy(site, private, lambda c: submit(c, WIKI_PAGES[0], fields))


def test_wagtail_pages_become_hits_with_a_theme_cookie() -> None:
    def log_in(client: httpx.Client) -> None:
        submit(client, "/admin/login/", {"username": "alice", "password": PASSWORD})

    with open_site("django") as site:
        start_django(site, "wagtail")
        browse(site, WAGTAIL_PAGES, 1)
        assert browse(site, WAGTAIL_PAGES, 8, theme="dark") == 0
        wait_for_advice(site.node, "The cookie `theme` did not change 24 of 24")
        assert follow_all(site) == ["theme"]
        assert browse(site, [*WAGTAIL_PAGES, "/new/"], 10, theme="dark") > 0.9
        private = ["/a/", "/documents/1/secret.png"]
        # Django deletes an invalid session cookie, which shows that the origin uses it.
        assert not attack(site, WAGTAIL_PAGES + private, ["sessionid", "shop"])
        check_privacy(site, private, log_in)


def test_oscar_pages_with_a_csrf_token_are_not_shared() -> None:
    with open_site("django") as site:
        start_django(site, "oscar")
        pages = ["/catalogue/", "/catalogue/book_1/", "/offers/", "/basket/"]
        assert not attack(site, pages, ["shop", "oscar_history", "oscar_open_basket"])
        assert "cannot be shared" in wait_for_advice(site.node, "CSRF token")["action"]
        fields = {"login-username": "alice@example.org", "login-password": PASSWORD}
        fields["login_submit"] = "1"
        private = [*pages, "/accounts/profile/"]
        check_privacy(site, private, lambda c: submit(c, "/accounts/login/", fields))


def test_gitea_pages_and_raw_files_are_not_shared() -> None:
    with open_site("") as site:
        ini = site.write("app.ini", GITEA_INI.format(user=getpass.getuser(), port=site.port))
        gitea = (FETCHED / "gitea/bin/gitea", "--work-path", site.folder, "--config", ini)
        site.start(*gitea, "web", HOME=str(site.folder))
        user = ("--username", "owner", "--fullname", "alice", "--email", "a@example.org")
        site.run(*gitea, "admin", "user", "create", *user, "--password", PASSWORD)
        url, auth = f"http://127.0.0.1:{site.port}/api/v1", ("owner", PASSWORD)
        with httpx.Client(base_url=url, auth=auth, timeout=DEADLINE_S) as api:
            for name, text in (("open", "public"), ("secret", "alice")):
                repository = {"name": name, "private": name == "secret", "auto_init": True}
                api.post("/user/repos", json=repository).raise_for_status()
                file = {"content": base64.b64encode(f"<svg>{text}</svg>".encode()).decode()}
                api.post(f"/repos/owner/{name}/contents/a.svg", json=file).raise_for_status()
        private = ["/user/settings", "/owner/secret/raw/branch/main/a.svg"]
        public = ["/", "/explore/repos", "/owner/open", "/owner/open/raw/branch/main/a.svg"]
        assert not attack(site, public + private, ["i_like_gitea"])
        assert "cannot be shared" in wait_for_advice(site.node, "'private'")["action"]
        fields = {"user_name": "owner", "password": PASSWORD}
        check_privacy(site, private, lambda c: submit(c, "/user/login", fields))
