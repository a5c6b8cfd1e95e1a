"""Django application with production settings, run in its own process.

Arguments: its port, the public HTTPS port and a directory. It enables the settings that break
behind a proxy that does not forward client information: the HTTPS redirect, secure cookies and CSRF
protection.
"""

from __future__ import annotations

import sys
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

import django
from django.conf import settings
from django.contrib.auth import authenticate, get_user_model, login
from django.contrib.auth.decorators import login_required
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect, render
from django.urls import path

FORM = (
    """<form method="post">{% csrf_token %}<input name="username"><input name="password"></form>"""
)

FIELDS = ("username", "password")


def configure(tls_port: str, directory: str) -> None:
    """Apply the settings that `manage.py check --deploy` requires."""
    settings.configure(
        SECRET_KEY="only for this test" * 4,
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["localhost"],
        SECURE_PROXY_SSL_HEADER=("HTTP_X_FORWARDED_PROTO", "https"),
        SECURE_SSL_REDIRECT=True,
        SECURE_SSL_HOST=f"localhost:{tls_port}",  # as a browser would have 443
        SESSION_COOKIE_SECURE=True,
        CSRF_COOKIE_SECURE=True,
        LOGIN_URL="/login/",
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{directory}/shop.db"}
        },
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        INSTALLED_APPS=[
            "django.contrib.auth",
            "django.contrib.contenttypes",
            "django.contrib.sessions",
        ],
        MIDDLEWARE=[
            "django.middleware.security.SecurityMiddleware",
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.common.CommonMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "OPTIONS": {
                    "loaders": [("django.template.loaders.locmem.Loader", {"login.html": FORM})]
                },
            }
        ],
    )
    django.setup()


def log_in(request: HttpRequest) -> HttpResponse:
    """A form that only the site's own page may send."""
    if request.method != "POST":
        return render(request, "login.html")
    login(request, authenticate(request, **{key: request.POST[key] for key in FIELDS}))
    return redirect("/account/")


@login_required
def show_account(request: HttpRequest) -> HttpResponse:
    """Show the logged-in user's private page and the URL that the application sees."""
    client = request.META["HTTP_X_FORWARDED_FOR"]
    return HttpResponse(f"{request.user} from {client} at {request.build_absolute_uri()}")


class Server(ThreadingMixIn, WSGIServer):
    """Threaded server, because browsers send concurrent requests."""

    daemon_threads = True


class Quiet(WSGIRequestHandler):
    """Without a line for each request."""

    def log_message(self, *_: object) -> None:
        """Silent."""


if __name__ == "__main__":
    port, tls_port, directory = sys.argv[1:]
    configure(tls_port, directory)
    urlpatterns = [path("login/", log_in), path("account/", show_account)]
    call_command("migrate", verbosity=0)
    get_user_model().objects.create_user("alice", password="wonderland")
    with make_server("127.0.0.1", int(port), WSGIHandler(), Server, Quiet) as server:
        server.serve_forever()
