"""django CMS with the settings of its installation guide, 35 pages and the user alice.

`django_cms_site.py HOST PORT PASSWORD` creates the database, and then serves it. The sitemap is that
of its guide to sitemaps.
"""

import sys
from importlib import import_module
from pathlib import Path
from typing import Any

HOST, PORT, PASSWORD = sys.argv[1:]
STORY_COUNT = 34
CONTRIB = "admin auth contenttypes sessions messages staticfiles sites sitemaps"
CMS_APPS = "cms menus treebeard sekizai djangocms_text djangocms_versioning"
MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.locale.LocaleMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
    "cms.middleware.user.CurrentUserMiddleware",
    "cms.middleware.page.CurrentPageMiddleware",
    "cms.middleware.toolbar.ToolbarMiddleware",
    "cms.middleware.language.LanguageCookieMiddleware",
]
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
    "django.template.context_processors.i18n",
    "sekizai.context_processors.sekizai",
    "cms.context_processors.cms_settings",
]
TEMPLATE = """{% load cms_tags menu_tags sekizai_tags %}<!DOCTYPE html>
<html><head><title>{% page_attribute "page_title" %}</title>{% render_block "css" %}</head>
<body>{% cms_toolbar %}<ul>{% show_menu 0 100 100 100 %}</ul>
{% placeholder "content" %}{% render_block "js" %}</body></html>
"""
urlpatterns: list[Any] = []


def configure() -> None:
    Path("page.html").write_text(TEMPLATE)
    templates = {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "DIRS": ["."],
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": PROCESSORS},
    }
    import_module("django.conf").settings.configure(
        SECRET_KEY=PASSWORD,
        SITE_ID=1,
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        LANGUAGE_CODE="en",
        LANGUAGES=[("en", "English")],
        X_FRAME_OPTIONS="SAMEORIGIN",
        CMS_TEMPLATES=[("page.html", "Default")],
        INSTALLED_APPS=[*(f"django.contrib.{name}" for name in CONTRIB.split()), *CMS_APPS.split()],
        MIDDLEWARE=MIDDLEWARE,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
        TEMPLATES=[templates],
    )
    import_module("django").setup()


def add_urls() -> None:
    urls = import_module("django.urls")
    sitemap = import_module("django.contrib.sitemaps.views").sitemap
    sitemaps = {"cmspages": import_module("cms.sitemaps").CMSSitemap}
    urlpatterns.append(urls.path("sitemap.xml", sitemap, {"sitemaps": sitemaps}))
    admin = urls.path("admin/", import_module("django.contrib.admin").site.urls)
    pages = urls.path("", urls.include("cms.urls"))
    urlpatterns.extend(import_module("django.conf.urls.i18n").i18n_patterns(admin, pages))


def publish(title: str, user: Any) -> Any:
    api = import_module("cms.api")
    page = api.create_page(title, "page.html", "en", created_by=user, in_navigation=True)
    content = page.get_admin_content("en")
    placeholder = content.rescan_placeholders()["content"]
    api.add_plugin(placeholder, "TextPlugin", "en", body=f"<p>Words of {title}.</p>")
    content.versions.get().publish(user)
    return page


def install() -> None:
    # Creating the tables directly is much faster than running the migrations.
    labels = import_module("django.apps").apps.app_configs
    import_module("django.conf").settings.MIGRATION_MODULES = dict.fromkeys(labels)
    import_module("django.db").connection.cursor().execute("PRAGMA synchronous = OFF")
    call_command("migrate", run_syncdb=True, verbosity=0)
    import_module("django.contrib.sites.models").Site.objects.update(domain=HOST)
    users = import_module("django.contrib.auth.models").User.objects
    alice = users.create_superuser("alice", "alice@example.org", PASSWORD)
    with import_module("django.db.transaction").atomic():
        publish("Home", alice).set_as_homepage()
        for number in range(STORY_COUNT):
            publish(f"Story {number}", alice)


configure()
call_command = import_module("django.core.management").call_command
add_urls()
install()
call_command("runserver", f"127.0.0.1:{PORT}", "--noreload", "--skip-checks", "--insecure")
