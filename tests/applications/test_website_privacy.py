"""The `website` recipe shares no logged-in page, cart or CSRF token of real applications."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from tests.applications.deployment import Deployment, open_deployment, submit_form
from tests.applications.harness import PASSWORD, is_hit
from tests.applications.other_sites import start_django, start_dokuwiki, start_gitea

if TYPE_CHECKING:
    from collections.abc import Iterator

    import httpx

pytestmark = pytest.mark.slow

TOKEN = re.compile(r"""(?:name="(?:\w*csrf\w*|sectok)" value="|csrfToken: ')([^"']+)""")


@pytest.fixture
def deployment() -> Iterator[Deployment]:
    with open_deployment() as opened:
        yield opened


def check_privacy(site: Deployment, owner: httpx.Client, paths: list[str], secret: str) -> None:
    """Check that only `owner` sees `secret`, and that no two clients get the same token or cookie."""
    returning, recipients = site.open_client(), dict[str, object]()
    for path in paths * 2:
        for client in (owner, owner, site.open_client(), site.open_client(), returning):
            response = client.get(path)
            assert bool(re.search(secret, response.text)) == (client is owner), path
            tokens = TOKEN.findall(response.text)
            assert all(recipients.setdefault(token, client) is client for token in tokens), path
            if tokens or "set-cookie" in response.headers:
                assert not is_hit(response), path
    assert recipients


def test_oscar(deployment: Deployment) -> None:
    start_django(deployment, "oscar")
    deployment.start_nodes("website")
    pages = ["/catalogue/", "/catalogue/book_1/", "/offers/", "/basket/"]
    guest, alice = deployment.open_client(), deployment.open_client()
    submit_form(guest, pages[1], {"quantity": "7"})
    check_privacy(deployment, guest, pages, r"£7\.00")
    fields = {"login-username": "alice@example.org", "login-password": PASSWORD}
    submit_form(alice, "/accounts/login/", fields | {"login_submit": "1"})
    check_privacy(deployment, alice, [*pages, "/accounts/profile/"], "logout_link")


def test_gitea(deployment: Deployment) -> None:
    start_gitea(deployment)
    deployment.start_nodes("website")
    alice = deployment.open_client()
    submit_form(alice, "/user/login", {"user_name": "owner", "password": PASSWORD}, 303)
    pages = ["/", "/explore/repos", "/owner/open", "/owner/secret", "/user/settings"]
    pages += ["/owner/secret/raw/branch/main/a.svg", "/owner/secret/raw/branch/main/a.css"]
    # The path of a stylesheet is exempt from the bypass for sessions.
    pages += ["/owner/open/src/branch/main/a.css", "/owner/secret/src/branch/main/a.css"]
    check_privacy(deployment, alice, pages, "/user/logout|<svg>alice")


def test_dokuwiki(deployment: Deployment) -> None:
    start_dokuwiki(deployment)
    deployment.start_nodes("website")
    alice, start = deployment.open_client(), "/doku.php?id=start"
    submit_form(alice, f"{start}&do=login", {"u": "alice", "p": PASSWORD})
    pages = [start, f"{start}&do=profile", "/doku.php?id=secret:a", "/doku.php/x.css?id=start"]
    pages += [f"/lib/exe/fetch.php{end}?media=secret:a.png" for end in ("", "/x.png", "/x.css")]
    check_privacy(deployment, alice, pages, "alice")
    submit_form(alice, f"{start}&do=edit", {"wikitext": "New words", "do[save]": "1"})
    # DokuWiki starts a session on every page, so none is cached.
    page = deployment.view(start)
    assert "New words" in page.text and not is_hit(page)
