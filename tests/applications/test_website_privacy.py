"""The `website` recipe and the site test's offers share no logged-in page, cart or CSRF token."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

import pytest

from tests.applications.added_site import add_in_browser
from tests.applications.deployment import Deployment, open_deployment, submit_form
from tests.applications.harness import PASSWORD, is_hit
from tests.applications.other_sites import start_django, start_dokuwiki, start_gitea, start_trac

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import httpx

    StartNode = Callable[[Deployment], object]

pytestmark = pytest.mark.slow

TOKEN = re.compile(
    r"""(?:name="(?:\w*csrf\w*|sectok|__FORM_TOKEN)" value="|csrfToken: ')([^"']+)"""
)


@pytest.fixture
def deployment() -> Iterator[Deployment]:
    with open_deployment() as opened:
        yield opened


@pytest.fixture(params=["recipe", pytest.param("form", marks=pytest.mark.needs("chromium"))])
def start_node(request: pytest.FixtureRequest) -> StartNode:
    return add_in_browser if request.param == "form" else lambda site: site.start_nodes("website")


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


def test_oscar(deployment: Deployment, start_node: StartNode) -> None:
    start_django(deployment, "oscar")
    start_node(deployment)
    pages = ["/catalogue/", "/catalogue/book_1/", "/offers/", "/basket/"]
    guest, alice = deployment.open_client(), deployment.open_client()
    submit_form(guest, pages[1], {"quantity": "7"})
    check_privacy(deployment, guest, pages, r"£7\.00")
    fields = {"login-username": "alice@example.org", "login-password": PASSWORD}
    submit_form(alice, "/accounts/login/", fields | {"login_submit": "1"})
    check_privacy(deployment, alice, [*pages, "/accounts/profile/"], "logout_link")


def test_gitea(deployment: Deployment, start_node: StartNode) -> None:
    start_gitea(deployment)
    start_node(deployment)
    alice = deployment.open_client()
    submit_form(alice, "/user/login", {"user_name": "owner", "password": PASSWORD}, 303)
    pages = ["/", "/explore/repos", "/owner/open", "/owner/secret", "/user/settings"]
    pages += ["/owner/secret/raw/branch/main/a.svg", "/owner/secret/raw/branch/main/a.css"]
    # The path of a stylesheet is exempt from the bypass for sessions.
    pages += ["/owner/open/src/branch/main/a.css", "/owner/secret/src/branch/main/a.css"]
    check_privacy(deployment, alice, pages, "/user/logout|<svg>alice")


def test_dokuwiki(deployment: Deployment, start_node: StartNode) -> None:
    start_dokuwiki(deployment)
    start_node(deployment)
    alice, start = deployment.open_client(), "/doku.php?id=start"
    submit_form(alice, f"{start}&do=login", {"u": "alice", "p": PASSWORD})
    pages = [start, f"{start}&do=profile", "/doku.php?id=secret:a", "/doku.php/x.css?id=start"]
    pages += [f"/lib/exe/fetch.php{end}?media=secret:a.png" for end in ("", "/x.png", "/x.css")]
    check_privacy(deployment, alice, pages, "alice")
    submit_form(alice, f"{start}&do=edit", {"wikitext": "New words", "do[save]": "1"})
    # DokuWiki starts a session on every page, so none is cached.
    page = deployment.view(start)
    assert "New words" in page.text and not is_hit(page)


def test_trac(deployment: Deployment, start_node: StartNode) -> None:
    start_trac(deployment)
    start_node(deployment)
    alice = deployment.open_client()
    assert alice.get("/login", auth=("alice", PASSWORD)).is_redirect
    pages = ["/", "/wiki/Story1", "/timeline", "/query", "/prefs"]
    check_privacy(deployment, alice, pages, "logged in as")
