"""Wagtail or django-oscar with some pages and the user alice.

`cms_site.py NAME PORT PASSWORD install` creates the database, and `... serve` serves it.
Any other step is a management command.
The session cookie is renamed to `shop`, so that nothing can recognize it by its name.
"""

import sys
from importlib import import_module
from typing import Any

NAME, PORT, PASSWORD, STEP = sys.argv[1:]
CONTRIB = ("auth", "contenttypes", "sessions", "messages", "staticfiles", "sitemaps")
WAGTAIL = ("users", "documents", "images", "search", "admin", "api.v3")
LOADERS = "django.template.loaders"
MIDDLEWARE = [
    "django.middleware.gzip.GZipMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
urlpatterns: list[Any] = []


def configure() -> None:
    settings: dict[str, Any] = {"WAGTAIL_SITE_NAME": "Test", "WAGTAILADMIN_BASE_URL": "/"}
    search = {"BACKEND": "wagtail.search.backends.database", "AUTO_UPDATE": False}
    settings["WAGTAILSEARCH_BACKENDS"] = {"default": search}
    apps = [f"django.contrib.{name}" for name in CONTRIB]
    apps += [*(f"wagtail.{name}" for name in WAGTAIL), "wagtail", "taggit", "blog"]
    if NAME == "oscar":
        settings = {k: v for k, v in vars(import_module("oscar.defaults")).items() if k.isupper()}
        engine = "haystack.backends.simple_backend.SimpleEngine"
        settings["HAYSTACK_CONNECTIONS"] = {"default": {"ENGINE": engine}}
        settings["AUTHENTICATION_BACKENDS"] = ["oscar.apps.customer.auth_backends.EmailBackend"]
        apps = [*import_module("oscar").INSTALLED_APPS, "sorl.thumbnail"]
        MIDDLEWARE.append("oscar.apps.basket.middleware.BasketMiddleware")
        PROCESSORS.append("oscar.apps.search.context_processors.search_form")
        PROCESSORS.append("oscar.core.context_processors.metadata")
    templates = {"BACKEND": "django.template.backends.django.DjangoTemplates", "DIRS": ["."]}
    # The site's own templates are not cached, so that a test can deploy new ones.
    cached = (f"{LOADERS}.cached.Loader", [f"{LOADERS}.app_directories.Loader"])
    options = {"loaders": [f"{LOADERS}.filesystem.Loader", cached]}
    import_module("django.conf").settings.configure(
        **settings,
        SECRET_KEY=PASSWORD,
        SITE_ID=1,
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        MEDIA_ROOT="media",
        SESSION_COOKIE_NAME="shop",
        INSTALLED_APPS=apps,
        MIDDLEWARE=MIDDLEWARE,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
        TEMPLATES=[templates | {"OPTIONS": options | {"context_processors": PROCESSORS}}],
    )
    import_module("django").setup()


def add_urls() -> None:
    urls, apps = import_module("django.urls"), import_module("django.apps").apps
    if NAME == "oscar":
        urlpatterns.append(urls.path("i18n/", urls.include("django.conf.urls.i18n")))
        urlpatterns.append(urls.path("", urls.include(apps.get_app_config("oscar").urls[0])))
        return
    sitemap = import_module("wagtail.contrib.sitemaps.views").sitemap
    urlpatterns.append(urls.path("sitemap.xml", sitemap))
    urlpatterns.append(urls.path("api/v3/", import_module("wagtail.api.v3.urls").api.urls))
    for prefix, module in (("admin/", ".admin"), ("documents/", ".documents"), ("", "")):
        urlpatterns.append(urls.path(prefix, urls.include(f"wagtail{module}.urls")))


def add_wagtail() -> None:
    models = import_module("wagtail.models")
    models.APIToken.objects.create(user_id=1, key_hash=models.APIToken.hash_token(PASSWORD))
    models.Locale.objects.create(language_code="en")
    home = models.Page.add_root(title="Root").add_child(title="Home")
    models.Site.objects.create(hostname="site.test", root_page=home, is_default_site=True)
    for slug in ("a", "b", "c", "new", *(f"story-{n}" for n in range(95))):
        home.add_child(instance=import_module("blog.models").Story(title=slug, slug=slug))
    due = import_module("django.utils.timezone").now()
    draft = import_module("blog.models").Story(title="Scheduled", live=False, go_live_at=due)
    home.add_child(instance=draft).save_revision(approved_go_live_at=due)
    private = models.Collection.add_root(name="Root").add_child(name="Private")
    models.CollectionViewRestriction.objects.create(collection=private, restriction_type="login")
    file = import_module("django.core.files.base").ContentFile(b"alice", "secret.png")
    documents = import_module("wagtail.documents.models").Document.objects
    documents.create(title="Secret", file=file, collection=private)


def add_oscar() -> None:
    import_module("oscar.test.factories").create_product(title="Book", price=1, num_in_stock=9)


configure()
call_command = import_module("django.core.management").call_command
if STEP == "install":
    # Creating the tables directly is much faster than running the migrations.
    labels = import_module("django.apps").apps.app_configs
    import_module("django.conf").settings.MIGRATION_MODULES = dict.fromkeys(labels)
    import_module("django.db").connection.cursor().execute("PRAGMA synchronous = OFF")
    call_command("migrate", run_syncdb=True, verbosity=0)
    users = import_module("django.contrib.auth.models").User.objects
    users.create_superuser("alice", "alice@example.org", PASSWORD)
    (add_oscar if NAME == "oscar" else add_wagtail)()
elif STEP != "serve":
    call_command(STEP)
else:
    add_urls()
    call_command("runserver", f"127.0.0.1:{PORT}", "--noreload", "--skip-checks")
