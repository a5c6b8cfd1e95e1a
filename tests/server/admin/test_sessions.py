"""Authorization on the admin server: browser sessions and tokens."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import httpx
import pytest

from neuro.cluster.lifecycle.membership_admin import MembershipAdmin
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.edge.api import session_store
from neuro.edge.api.session_store import (
    CODE_TTL_S,
    CODES_MAX,
    SESSION_TTL_S,
    SESSIONS_MAX,
    SessionStore,
)
from neuro.engine.http.bearer_auth import Tokens
from neuro.errors import ClusterChangeRejected
from tests.support.admin_node import TOKEN
from tests.support.http_client import make_http_client
from tests.support.manual_clock import ManualClock

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.admin_node import Admin

ACTION = {"X-NeuroCache-Action": "1"}
PURGE = {"urls": ["http://a/"]}
PURGE_TOKEN = "of-a-program-that-purges"
with_purge_token = pytest.mark.parametrize(
    "admin", [Tokens(own=TOKEN, for_purges=(PURGE_TOKEN,))], indirect=True, ids=["purge token"]
)
LAST_NODE = 1


class MemoryTable:
    """A table with one entry. As in a cluster, other writes can overtake one that has begun."""

    def __init__(self) -> None:
        self.value = b""

    def get(self, _name: str, /) -> bytes:
        return self.value

    async def replace(self, _name: str, old: bytes, new: bytes, /) -> bool:
        await asyncio.sleep(0)
        if self.value != old:
            return False
        self.value = new
        return True

    async def wait_current(self) -> None:
        pass


@pytest.fixture(autouse=True)
def fake_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    async def call(_: object, op: str, **arguments: Any) -> dict[str, Any]:
        if op == "transfer":
            return {"leader": arguments["target"]}
        if arguments["changes"][0]["node"] == LAST_NODE:
            raise ClusterChangeRejected("the cluster would stop", reason="invalid_change")
        raise ClusterChangeRejected("timed out", reason="outcome_unknown", is_certain=False)

    monkeypatch.setattr(MembershipAdmin, "_call", call)


@pytest.fixture
async def browser(admin: Admin) -> AsyncIterator[httpx.AsyncClient]:
    async with make_http_client(base_url=admin.url) as client:
        yield client


async def make_code(browser: httpx.AsyncClient, **options: Any) -> str:
    headers = ACTION | {"Authorization": f"Bearer {TOKEN}"}
    response = await browser.post("/api/v1/session/code", json=options, headers=headers)
    assert response.status_code == 200
    code: str = response.json()["code"]
    return code


async def test_a_link_opens_one_session_that_may_purge(browser: httpx.AsyncClient) -> None:
    assert (await browser.post("/api/v1/session/code", headers=ACTION)).status_code == 403
    assert (await browser.post("/api/v1/purge", json=PURGE, headers=ACTION)).status_code == 403
    code = await make_code(browser)
    opened = await browser.post("/api/v1/session", json={"code": code}, headers=ACTION)
    cookie = opened.headers["set-cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=strict" in cookie
    assert "Path" not in cookie  # The path defaults to that of the API (RFC 6265 section 5.1.4).
    proof = {"X-NeuroCache-Action": opened.json()["proof"]}
    assert (await browser.get("/api/v1/session", headers=proof)).json()["can_purge"]
    assert (await browser.post("/api/v1/purge", json=PURGE, headers=proof)).status_code == 200
    again = await browser.post("/api/v1/session", json={"code": code}, headers=ACTION)
    assert (again.status_code, again.json()["code"]) == (403, "code_invalid")


async def open_session(browser: httpx.AsyncClient, **options: Any) -> dict[str, str]:
    """Log in and return the header that the dashboard sends with the cookie."""
    code = await make_code(browser, **options)
    opened = await browser.post("/api/v1/session", json={"code": code}, headers=ACTION)
    return {"X-NeuroCache-Action": opened.json()["proof"]}


async def test_session_cannot_create_a_login_code(browser: httpx.AsyncClient) -> None:
    proof = await open_session(browser)
    assert (await browser.get("/api/v1/session", headers=proof)).json()["can_operate"]
    assert (await browser.post("/api/v1/session/code", headers=proof)).status_code == 403


@with_purge_token
async def test_login_code_has_the_rights_of_the_token_and_not_of_the_session(
    browser: httpx.AsyncClient,
) -> None:
    headers = await open_session(browser) | {"Authorization": f"Bearer {PURGE_TOKEN}"}
    code = (await browser.post("/api/v1/session/code", headers=headers)).json()["code"]
    opened = await browser.post("/api/v1/session", json={"code": code}, headers=ACTION)
    proof = {"X-NeuroCache-Action": opened.json()["proof"]}
    assert not (await browser.get("/api/v1/session", headers=proof)).json()["can_operate"]


async def test_the_cookie_alone_changes_nothing(browser: httpx.AsyncClient) -> None:
    """A cross-site form sends the cookie, but not the header or the right `Origin`.

    An application on another port of this host receives the cookie and can forge any header.
    """
    proof = await open_session(browser)
    for headers in ({}, ACTION, proof | {"Origin": "http://evil.example"}):
        assert (await browser.post("/api/v1/purge", json=PURGE, headers=headers)).status_code == 403
    assert not (await browser.get("/api/v1/session", headers=ACTION)).json()["can_purge"]
    browser.cookies.clear()
    assert (await browser.post("/api/v1/purge", json=PURGE, headers=proof)).status_code == 403


async def test_read_only_session_cannot_change_anything(browser: httpx.AsyncClient) -> None:
    proof = await open_session(browser, read_only=True)
    known = (await browser.get("/api/v1/session", headers=proof)).json()
    assert (known["can_read"], known["can_purge"]) == (True, False)
    assert (await browser.post("/api/v1/purge", json=PURGE, headers=proof)).status_code == 403
    forget = {"url_prefix": "http://site.test/"}
    response = await browser.post("/api/v1/prediction/forget", json=forget, headers=proof)
    assert response.status_code == 403
    headers = ACTION | {"Authorization": f"Bearer {TOKEN}"}
    response = await browser.post("/api/v1/prediction/forget", json=forget, headers=headers)
    assert response.json()["code"] == "prediction_off"


@pytest.mark.parametrize("body", [b"[]", b"{", b"9" * 2_000])
async def test_non_object_bodies_are_rejected(browser: httpx.AsyncClient, body: bytes) -> None:
    headers = ACTION | {"Authorization": f"Bearer {TOKEN}"}
    response = await browser.post("/api/v1/session/code", content=body, headers=headers)
    assert response.status_code in (400, 413)
    response = await browser.post("/api/v1/session", content=body, headers=ACTION)
    assert response.status_code in (400, 413)


async def create_code(sessions: SessionStore) -> str:
    code, _ = await sessions.create_code(may_purge=True, may_operate=False)
    return code


async def test_codes_and_sessions_end_and_are_bounded() -> None:
    clock = ManualClock()
    async with SessionStore(MemoryTable(), clock) as sessions:
        late = await create_code(sessions)
        clock.advance_ms((CODE_TTL_S + 1) * 1_000)
        assert await sessions.open(late) is None
        first, *others = [await create_code(sessions) for _ in range(CODES_MAX + 1)]
        assert await sessions.open(first) is None
        halves = await sessions.open(others[0])
        assert halves is not None
        clock.advance_ms(SESSION_TTL_S * 1_000)
        assert sessions.find(*halves) is not None
        assert sessions.find("".join(halves), "") is None
        clock.advance_ms(1_000)
        assert sessions.find(*halves) is None
        assert sessions.find("", "") is None


async def test_most_sessions_fit_into_one_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session_store, "SESSIONS_MAX", 2)
    table = MemoryTable()
    async with SessionStore(table, ManualClock()) as sessions:
        opened = [await sessions.open(await create_code(sessions)) for _ in range(3)]
        assert [bool(each and sessions.find(*each)) for each in opened] == [False, True, True]
    assert len(table.value) / 2 * (SESSIONS_MAX + CODES_MAX) < SYSTEM_VALUE_BYTES_MAX


async def test_concurrent_logins_lose_no_session_and_use_a_code_once() -> None:
    table = MemoryTable()
    async with (
        SessionStore(table, ManualClock()) as one,
        SessionStore(table, ManualClock()) as other,
    ):
        first, second = await asyncio.gather(create_code(one), create_code(other))
        opened = await asyncio.gather(one.open(first), other.open(first), other.open(second))
        assert [bool(each and one.find(*each)) for each in opened] == [True, False, True]


async def test_lagging_node_accepts_only_its_local_logins(monkeypatch: pytest.MonkeyPatch) -> None:
    lag_s = 0.0
    async with SessionStore(MemoryTable(), ManualClock(), lambda: lag_s) as sessions:
        stored = await sessions.open(await create_code(sessions))
        assert stored is not None
        unused = await create_code(sessions)
        lag_s = session_store.LAG_S_MAX + 1
        assert sessions.find(*stored) is None
        assert await sessions.open(unused) is None
        monkeypatch.setattr(session_store, "WRITE_TIMEOUT_S", 0.01)
        code, is_stored = await sessions.create_code(may_purge=True, may_operate=True)
        assert not is_stored
        assert await sessions.open(code) is not None
        lag_s = 0.0
        assert sessions.find(*stored) is not None


async def test_guessed_code_causes_no_write() -> None:
    table = MemoryTable()
    async with SessionStore(table, ManualClock()) as sessions:
        assert await sessions.open("guessed") is None
    assert not table.value


# -- Authorization and errors of cluster changes.


async def post(admin: Admin, path: str, body: Any, token: str = TOKEN) -> httpx.Response:
    headers = {"Authorization": f"Bearer {token}"}
    async with make_http_client(base_url=admin.url) as client:
        return await client.post(f"/api/v1/{path}", json=body, headers=headers)


@with_purge_token
async def test_purge_token_cannot_change_the_cluster(admin: Admin) -> None:
    order = {"node": 2}
    assert (await post(admin, "purge", {"all": True}, PURGE_TOKEN)).status_code == 200
    for path in ("members/transfer", "members/remove", "drain"):
        assert (await post(admin, path, order, PURGE_TOKEN)).status_code == 401
    assert (await post(admin, "members/transfer", order)).json() == {"leader": 2}


@with_purge_token
async def test_purge_token_cannot_change_models(admin: Admin) -> None:
    for path in ("models", "models/activate", "prediction/forget"):
        assert (await post(admin, path, {}, PURGE_TOKEN)).status_code == 401, path
        assert (await post(admin, path, {})).status_code != 401, path


@with_purge_token
async def test_purge_token_session_cannot_change_the_cluster(admin: Admin) -> None:
    for token, status in ((PURGE_TOKEN, 401), (TOKEN, 200)):
        code = (await post(admin, "session/code", {}, token)).json()["code"]
        headers = {"X-NeuroCache-Action": "1"}
        async with make_http_client(base_url=admin.url, headers=headers) as browser:
            opened = await browser.post("/api/v1/session", json={"code": code})
            browser.headers["X-NeuroCache-Action"] = opened.json()["proof"]
            assert (await browser.get("/api/v1/session")).json()["can_purge"]
            response = await browser.post("/api/v1/members/transfer", json={"node": 2})
            assert response.status_code == status


async def test_rejected_cluster_change_differs_from_unknown_outcome(admin: Admin) -> None:
    refused = await post(admin, "members/remove", {"node": LAST_NODE})
    assert (refused.status_code, refused.json()["code"]) == (409, "invalid_change")
    unknown = await post(admin, "members/remove", {"node": 3})
    assert (unknown.status_code, unknown.json()["code"]) == (503, "outcome_unknown")
    for wrong in ({}, {"node": "2"}, {"node": 0}, {"node": True}):
        assert (await post(admin, "members/remove", wrong)).status_code == 400


async def test_drained_node_reports_not_ready(admin: Admin) -> None:
    assert (await post(admin, "drain", {"drained": True})).json()["reasons"] == ["drained"]
    assert (await admin.get("/readyz")).status_code == 503
    assert (await post(admin, "drain", {"drained": False})).json()["ready"]
    assert (await admin.get("/readyz")).status_code == 200
    assert (await post(admin, "drain", {})).status_code == 400
