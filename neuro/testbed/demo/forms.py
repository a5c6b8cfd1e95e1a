"""The forms that change the demo site. Neither of them sends a purge.

The editor changes the front page's headline. As with a content management system, the nodes see
only a POST request with a session cookie. A deployment changes the release number and the
stylesheet's URL on every page. Its form is opened on the origin's own port, so no node sees it.
"""

from __future__ import annotations

import html
import secrets
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qsl

from neuro.testbed.demo.site import HTML, Resource, Site, read_file

EDITOR_PATH: Final = "/admin/"
LOGIN_PATH: Final = "/login"
DEPLOY_PATH: Final = "/deploy"
FORM_PATHS: Final = (EDITOR_PATH, LOGIN_PATH, DEPLOY_PATH)
PASSWORD: Final = "demo"  # noqa: S105  (the login form shows it)
_HEADLINE_CHARS_MAX: Final = 80


def make_deploy_url(origin_port: int) -> str:
    """Return the URL of the form for a deployment, which bypasses the nodes."""
    return f"http://127.0.0.1:{origin_port}{DEPLOY_PATH}"


class Forms:
    """The forms of one site, and the editor's session."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._cookie = f"demo_session={secrets.token_hex(16)}"

    def respond(self, target: str, cookies: str, body: str | None, now_s: float) -> Resource:
        """Handle a request for one of `FORM_PATHS`. `body` is None unless it is a POST."""
        form = dict(parse_qsl(body or ""))
        if target == DEPLOY_PATH:
            return self._deploy(is_submitted=body is not None)
        if target == LOGIN_PATH:
            return self._log_in(form.get("password", ""))
        if self._cookie not in cookies.split("; "):
            return _redirect(LOGIN_PATH)
        return self._edit(form.get("headline", "").strip(), now_s)

    def _log_in(self, password: str) -> Resource:
        if password != PASSWORD:
            field = _render_field("password", PASSWORD)
            return _render_form("Log in", f"The password is {PASSWORD}.", "Log in", field)
        cookie = f"Set-Cookie: {self._cookie}; Path={EDITOR_PATH}; HttpOnly; SameSite=Lax"
        return _redirect(EDITOR_PATH, cookie)

    def _edit(self, headline: str, now_s: float) -> Resource:
        note = "The nodes may cache the front page for an hour, and this site never sends a purge."
        if headline:
            self._site.headline = headline[:_HEADLINE_CHARS_MAX]
            self._site.saved_s = now_s
            note = 'Saved. The <a href="/">front page</a> changes on all nodes within seconds.'
        field = _render_field("headline", self._site.headline)
        return _render_form("Edit the front page", note, "Save", field)

    def _deploy(self, *, is_submitted: bool) -> Resource:
        if is_submitted:
            self._site.release += 1
            return _redirect(DEPLOY_PATH)
        note = (
            f"The origin runs <b>release {self._site.release}</b>. No node sees a deployment from "
            "this page. They find it by checking the origin, and serve it within a minute."
        )
        return _render_form("Deploy a release", note, f"Deploy release {self._site.release + 1}")


def _render_field(name: str, value: str) -> str:
    attributes = f'name="{name}" value="{html.escape(value)}" required autofocus'
    return f"<label>{name.title()} <input {attributes}></label>"


def _render_form(title: str, note: str, button: str, field: str = "") -> Resource:
    page = read_file("demo-form.html").format(title=title, note=note, button=button, field=field)
    return Resource(page.encode(), HTML, "no-store", 0)


def _redirect(path: str, *headers: str) -> Resource:
    return Resource(b"", HTML, "no-store", 0, HTTPStatus.SEE_OTHER, (f"Location: {path}", *headers))
