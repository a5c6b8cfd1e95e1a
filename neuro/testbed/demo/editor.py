"""The demo site's editor: a login, and a form that changes the front page's headline.

Like a content management system without a cache plugin, it never contacts the nodes. They see only
a POST request with a session cookie below `/admin/`.
"""

from __future__ import annotations

import html
import secrets
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qsl

from neuro.testbed.demo.site import HTML, Headline, Resource, read_file

EDITOR_PATH: Final = "/admin/"
LOGIN_PATH: Final = "/login"
PASSWORD: Final = "demo"  # noqa: S105  (the login form shows it)
_HEADLINE_CHARS_MAX: Final = 80


class Editor:
    """The editor's session, and the headline that was saved last."""

    def __init__(self) -> None:
        self.headline = Headline()
        # The nodes of the demo ignore cookies whose names start with a letter.
        self._cookie = f"~session={secrets.token_hex(16)}"

    def respond(self, target: str, cookies: str, body: str | None, now_s: float) -> Resource:
        """Handle a request for one of the two forms. `body` is None unless it is a POST."""
        form = dict(parse_qsl(body or ""))
        if target == LOGIN_PATH:
            if form.get("password") != PASSWORD:
                return _render_form("Log in", f"The password is {PASSWORD}.", "password", PASSWORD)
            cookie = f"Set-Cookie: {self._cookie}; Path={EDITOR_PATH}; HttpOnly; SameSite=Lax"
            return _redirect(EDITOR_PATH, cookie)
        if self._cookie not in cookies.split("; "):
            return _redirect(LOGIN_PATH)
        if text := form.get("headline", "").strip():
            self.headline = Headline(text[:_HEADLINE_CHARS_MAX], now_s)
            return _redirect("/")
        note = (
            "The nodes may cache the front page for an hour, and this site never sends a purge. "
            "They notice your save, and check the site's pages."
        )
        return _render_form("Save", note, "headline", self.headline.text)


def _render_form(button: str, note: str, name: str, value: str) -> Resource:
    page = read_file("demo-editor.html").format(
        button=button, note=note, name=name, label=name.title(), value=html.escape(value)
    )
    return Resource(page.encode(), HTML, "no-store", 0)


def _redirect(path: str, *headers: str) -> Resource:
    return Resource(b"", HTML, "no-store", 0, HTTPStatus.SEE_OTHER, (f"Location: {path}", *headers))
