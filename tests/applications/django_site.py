"""Django site with flat pages and the admin. Arguments: the port and the users' password.

The working directory holds the recipe's snippets, `pasted_settings.py` and `pasted_purge.py`.
"""

from __future__ import annotations

import runpy
import sys

import django
from django.conf import settings
from django.core.files.storage import default_storage
from django.core.management import call_command
from django.http import HttpRequest, HttpResponse

PAGE = (
    """<title>{{ flatpage.title }}</title>{% load i18n %}{% translate "Yes" %}, hello
{{ user.username|default:"anonymous" }}: {{ flatpage.content }}<!--"""
    + "long " * 300
    + "-->"
)
FORM = """<form method=post action=/upload/ enctype=multipart/form-data>{% csrf_token %}
<input type=file name=file><button id=upload>Upload</button></form>"""
HOME = '<a href="/news/">News</a> <a href="/form/">Form</a> <a href="/admin/">Admin</a>'
TEMPLATES = {"flatpages/default.html": PAGE, "form.html": FORM, "home.html": HOME}
APPS = "admin auth contenttypes flatpages messages sessions sites staticfiles"
MIDDLEWARE = (
    "contrib.sessions.middleware.SessionMiddleware middleware.locale.LocaleMiddleware "
    "middleware.csrf.CsrfViewMiddleware contrib.auth.middleware.AuthenticationMiddleware "
    "contrib.messages.middleware.MessageMiddleware"
)
PROCESSORS = (
    "template.context_processors.request contrib.auth.context_processors.auth "
    "contrib.messages.context_processors.messages"
)


def configure() -> None:
    """Apply the `startproject` defaults, with a session cookie name that is on no known list."""
    options = {
        "context_processors": [f"django.{name}" for name in PROCESSORS.split()],
        "loaders": [
            ("django.template.loaders.locmem.Loader", TEMPLATES),
            "django.template.loaders.app_directories.Loader",
        ],
    }
    pasted = runpy.run_path("pasted_settings.py")
    settings.configure(
        **{name: value for name, value in pasted.items() if name.isupper()},
        SECRET_KEY="only for this test",
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["localhost"],
        SITE_ID=1,
        STATIC_URL="/static/",
        SESSION_COOKIE_NAME="who",
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
        INSTALLED_APPS=[f"django.contrib.{name}" for name in APPS.split()],
        MIDDLEWARE=[f"django.{name}" for name in MIDDLEWARE.split()],
        TEMPLATES=[
            {"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": options}
        ],
    )
    django.setup()


def save_upload(request: HttpRequest) -> HttpResponse:
    return HttpResponse(default_storage.save(f"{request.user}.upload", request.FILES["file"]))


if __name__ == "__main__":
    port, password = sys.argv[1:]
    configure()
    from django.contrib import admin
    from django.contrib.auth.models import User
    from django.contrib.flatpages.models import FlatPage
    from django.contrib.flatpages.views import flatpage
    from django.shortcuts import render
    from django.urls import path
    from django.views.decorators.cache import cache_control

    urlpatterns = [
        path("", render, {"template_name": "home.html"}),
        path("admin/", admin.site.urls),
        path("form/", render, {"template_name": "form.html"}),
        path("upload/", save_upload),
        path("stated/", cache_control(max_age=600)(flatpage), {"url": "/news/"}),
        path("<path:url>", flatpage),
    ]
    call_command("migrate", verbosity=0)
    call_command("collectstatic", verbosity=0, interactive=False)
    for name in ("alice", "bob"):
        User.objects.create_superuser(name, password=password)
    FlatPage.objects.create(url="/news/", title="News", content="first words").sites.add(1)
    receivers = runpy.run_path("pasted_purge.py")
    call_command("runserver", port, "--noreload", "--nostatic")
