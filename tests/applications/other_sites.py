"""Installs DokuWiki, Wagtail, django-oscar, Gitea, Plone, django CMS and Trac.

Each has the user alice, and most have private content for her.
"""

from __future__ import annotations

import base64
import getpass
import hashlib
import shutil
import sys
from urllib.parse import urlsplit

import httpx

from tests.applications.harness import DEBIAN, FETCHED, HERE, LONG_S, PASSWORD, Installation
from tests.support.node_process import DEADLINE_S

PLONE_PAGES = ["/", "/news", "/events", "/stories", *(f"/stories/story-{n}" for n in range(30))]
DJANGO_CMS_PAGES = ["/en/", *(f"/en/story-{n}/" for n in range(34))]
TRAC_PAGES = ["/", "/timeline", "/roadmap", "/report", *(f"/wiki/Story{n}" for n in range(30))]
"""The public pages of these applications."""

WAGTAIL_MODELS = """
from wagtail.models import Page
class Story(Page):
    template = "wagtailcore/page.html"
"""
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
[session]
COOKIE_NAME = forge
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
"""


def start_dokuwiki(site: Installation) -> None:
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
    site.write("www/conf/acl.auth.php", "* @ALL 1\n* alice 8\nsecret:* @ALL 0\nsecret:* alice 1\n")
    digest = hashlib.md5(PASSWORD.encode()).hexdigest()
    site.write("www/conf/users.auth.php", f"alice:{digest}:alice:alice@example.org:user\n")
    site.write("www/data/media/secret/a.png", "alice")
    site.write("www/data/pages/secret/a.txt", "alice")
    site.start_apache()


def start_django(site: Installation, name: str) -> None:
    page = "{% load wagtailuserbar %}{{ page.title }} {{ user }} {% lorem %}{% wagtailuserbar %}"
    menu = "{% for each in page.get_siblings.live.in_menu %}<li>{{ each.title }}{% endfor %}"
    site.write("wagtailcore/page.html", page + menu)
    site.write("blog/__init__.py", "")
    site.write("blog/models.py", WAGTAIL_MODELS)
    run_django(site, name, "install")
    site.start(*_make_command(site, name, "serve"), PYTHONPATH=f"{FETCHED}/python:{site.folder}")


def run_django(site: Installation, name: str, step: str) -> None:
    site.run(*_make_command(site, name, step), PYTHONPATH=f"{FETCHED}/python:{site.folder}")


def _make_command(site: Installation, name: str, step: str) -> list[str]:
    return [sys.executable, str(HERE / "cms_site.py"), name, str(site.port), PASSWORD, step]


def start_gitea(site: Installation) -> None:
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
            for path in ("a.svg", "a.css"):
                api.post(f"/repos/owner/{name}/contents/{path}", json=file).raise_for_status()


def start_plone(site: Installation, *, has_sitemap: bool = False) -> None:
    """Start Plone, which has no sitemap by default."""
    command = (sys.executable, "-S", HERE / "plone_site.py", str(site.port), PASSWORD)
    site.start(*command, "sitemap" if has_sitemap else "default", PYTHONPATH=f"{FETCHED}/plone")
    # The first view of each template compiles it, which can outlast the site test's timeout.
    for path in PLONE_PAGES[:5]:
        url = f"http://127.0.0.1:{site.port}{path}"
        httpx.get(url, timeout=LONG_S, trust_env=False).raise_for_status()


def start_django_cms(site: Installation) -> None:
    arguments = (urlsplit(site.url).netloc, str(site.port), PASSWORD)
    command = (sys.executable, "-S", HERE / "django_cms_site.py", *arguments)
    site.start(*command, PYTHONPATH=f"{FETCHED}/djangocms")


def start_trac(site: Installation) -> None:
    """Start Trac, which has no sitemap. `/login` takes Basic authentication."""
    python, libraries = (sys.executable, "-S"), f"{FETCHED}/trac"
    admin = (*python, FETCHED / "trac/bin/trac-admin", "project")
    site.run(*admin, "initenv", "Project", "sqlite:db/trac.db", PYTHONPATH=libraries)
    for number in range(30):
        site.write(f"pages/Story{number}", f"= Story {number} =\nWords of story {number}.")
    site.run(*admin, "wiki", "load", "pages", PYTHONPATH=libraries)
    digest = base64.b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode()
    users = site.write("htpasswd", f"alice:{{SHA}}{digest}\n")
    options = ("--single-env", "--hostname=127.0.0.1", f"--port={site.port}")
    server = (*python, FETCHED / "trac/bin/tracd", *options, f"--basic-auth=*,{users},Project")
    site.start(*server, "project", PYTHONPATH=libraries)
