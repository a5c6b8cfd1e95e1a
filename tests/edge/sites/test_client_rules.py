"""Tests of client rules, access rules and site passwords."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import pytest

from neuro.config import load_config
from neuro.config.site_edits import add_site
from neuro.config.sites.access import read_password_file
from neuro.edge.sites.compiler import PASSWORD_GUESSES as GUESSES
from neuro.edge.sites.compiler import THROTTLE_BURST as BURST
from neuro.engine.explain_query import parse_explain_query
from neuro.errors import ConfigError
from tests.support.crowded_site import CrowdedSite, open_crowded_site
from tests.support.scripted_origin import ScriptedOrigin

BOT = b"User-Agent: Mozilla/5.0 (compatible; GPTBot/1.2)"


def login(text: bytes) -> bytes:
    return b"Authorization: Basic " + base64.b64encode(text)


def explain(site: CrowdedSite, path: str, line: bytes) -> Any:
    query: dict[str, Any] = {
        "url": f"http://site.test{path}",
        "headers": [line.decode().split(": ")],
    }
    return site.edge.service.explainer.explain(parse_explain_query(**query))["decision"]["reason"]


@pytest.fixture
def password(tmp_path: Path) -> dict[str, str]:
    (tmp_path / "password").write_text("team:open-sesame\n")
    (tmp_path / "password").chmod(0o600)
    return {"password_file": "password"}


async def test_denied_user_agent_gets_no_cached_response_except_robots_txt(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    rules = [{"networks": ["192.0.2.0/24"], "action": "allow"}, {"user_agents": ["gptBOT"]}]
    origin.gives(b"/robots.txt", b"rules")
    async with open_crowded_site(origin, tmp_path, client=rules) as site:
        assert (await site.browse(b"/cached")).status == 200
        reply = await site.start_request(b"/cached", BOT)
        assert (reply.status, reply.cache_status) == (403, b"NeuroCache; detail=client-denied")
        assert explain(site, "/cached", BOT) == "client-denied"
        assert (await site.start_request(b"/robots.txt", BOT)).status == 200
        assert (await site.start_request(b"/robots.txt", BOT, method=b"POST")).status == 403
        assert (await site.start_request(b"/cached", BOT, client="192.0.2.7")).status == 200


async def test_a_rule_for_paths_holds_for_each_spelling_and_leaves_other_hits_native(
    origin: ScriptedOrigin, tmp_path: Path
) -> None:
    origin.gives(b"/blame/a", b"blame", b"Cache-Control: max-age=600")
    rules = [{"user_agents": ["GPTBot"], "path": ["/blame/*"]}]
    async with open_crowded_site(origin, tmp_path, client=rules) as site:
        for target in (b"/blame/a", b"/cached"):
            await site.browse(target)
        for target in (b"/blame/a", b"/%62lame/a", b"/x/../blame/a"):
            assert (await site.start_request(target, BOT)).status == 403
        assert (await site.start_request(b"/cached", BOT)).status == 200
        assert site.edge.service.stats()["hits_native"] == 1


@pytest.mark.parametrize(
    "milder", [{"action": "throttle", "rate": "30/m"}, {"applies_to": "misses"}]
)
async def test_no_detour_leads_through_a_milder_rule(
    origin: ScriptedOrigin, tmp_path: Path, milder: dict[str, str]
) -> None:
    rules = [{"user_agents": ["GPTBot"], "path": ["/git/*"], **milder}, {"user_agents": ["GPTBot"]}]
    detours = (b"/git/../private", b"/git/%2e%2e/private")
    async with open_crowded_site(origin, tmp_path, client=rules) as site:
        for target in (b"/git/a", *detours):
            origin.gives(target, b"page", b"Cache-Control: max-age=600")
            await site.browse(target)
            assert (await site.start_request(target, BOT)).status == (
                403 if target in detours else 200
            )


async def test_a_rule_for_misses_costs_hits_nothing(origin: ScriptedOrigin, tmp_path: Path) -> None:
    rules = [{"user_agents": ["GPTBot"], "applies_to": "misses"}]
    async with open_crowded_site(origin, tmp_path, client=rules) as site:
        assert (await site.start_request(b"/cached", BOT)).status == 403
        assert explain(site, "/cached", BOT) == "client-denied"
        await site.browse(b"/cached")
        assert (await site.start_request(b"/cached", BOT)).status == 200
        assert explain(site, "/cached", BOT) == "fresh"
        assert site.edge.service.stats()["hits_native"] == 1


@pytest.mark.parametrize("counts", ["all", "misses"])
async def test_throttled_client_shares_one_rate_across_addresses(
    origin: ScriptedOrigin, tmp_path: Path, counts: str
) -> None:
    rules = [
        {"networks": ["10.0.0.0/8"], "action": "throttle", "rate": "1/h", "applies_to": counts}
    ]
    async with open_crowded_site(origin, tmp_path, client=rules) as site:
        replies = [await site.start_request(b"/page") for _ in range(BURST + 1)]
        assert [reply.status for reply in replies] == [200] * BURST + [429]
        assert 3_000 < int(replies[-1].get(b"retry-after") or 0) <= 3_600
        assert (await site.start_request(b"/page", client="192.0.2.1")).status == 200


async def test_a_password_guards_what_is_cached_and_reaches_no_origin(
    origin: ScriptedOrigin, tmp_path: Path, password: dict[str, str]
) -> None:
    right = login(b"team:open-sesame")
    async with open_crowded_site(origin, tmp_path, access=password) as site:
        assert (await site.start_request(b"/cached", right)).body == b"cached"
        assert origin.requests[0].get(b"authorization") is None
        assert b"; hit" in (await site.start_request(b"/cached", right)).cache_status
        assert explain(site, "/cached", right) == "fresh"
        wrong = [[login(b"team:open")], [], [b"Authorization: Basic \xff"], [right, right]]
        for lines in wrong:
            reply = await site.start_request(b"/cached", *lines)
            assert (reply.status, b"cached" in reply.body) == (401, False)
            assert (reply.get(b"www-authenticate") or b"").startswith(b"Basic ")


async def test_throttled_password_guesser_cannot_detect_a_correct_guess(
    origin: ScriptedOrigin, tmp_path: Path, password: dict[str, str]
) -> None:
    async with open_crowded_site(origin, tmp_path, access=password) as site:
        for index in range(GUESSES.events):
            reply = await site.start_request(
                b"/page", login(b"team:%d" % index), client="192.0.2.1"
            )
            assert reply.status == 401
        right = login(b"team:open-sesame")
        assert (await site.start_request(b"/page", right, client="192.0.2.1")).status == 429
        assert (await site.start_request(b"/page", right)).status == 200


@pytest.mark.parametrize(
    ("tables", "fix"),
    [
        ({"client": [{"action": "deny"}]}, "no condition"),
        ({"client": [{"user_agents": [""]}]}, "would match every client"),
        ({"client": [{"user_agents": ["a"], "action": "throttle"}]}, 'rate = "1/s"'),
        ({"client": [{"user_agents": ["a"], "rate": "1/s"}]}, 'action = "throttle"'),
        ({"access": {"password_file": "nameless"}}, "NAME:PASSWORD"),
        ({"access": {"password_file": "open"}}, "chmod 600"),
        ({"access": {"path": ["/admin/*"], "allow": []}}, "restricts nothing"),
        ({"access": {"path": ["/admin/*"], "networks": ["192.0.2.0/24"]}}, "restricts nothing"),
        ({"access": {"deny": ["::ffff:10.0.0.0/8"]}}, "remove `::ffff:`"),
        ({"signed": {"key": [{"id": "a", "file": "open"}]}}, "write `/*` for all paths"),
        ({"limits": {"client_burst": 5}}, "client_rate"),
        ({"limits": {"site_burst": 5}}, "site_rate"),
        ({"body_limit": [{"bytes_max": 0}]}, "for no limit"),
    ],
)
def test_a_rule_that_cannot_work_names_its_fix(tmp_path: Path, tables: Any, fix: str) -> None:
    (tmp_path / "nameless").write_text("open-sesame")
    (tmp_path / "open").write_text("team:open-sesame")
    (tmp_path / "open").chmod(0o644)
    site = {"hosts": ["*"], "origins": ["http://localhost"], **tables}
    (tmp_path / "neurocache.toml").write_text(add_site("", site))
    with pytest.raises(ConfigError) as raised:
        load_config({}, {}, directory=tmp_path)
    (fault,) = raised.value.faults
    assert fix in fault


@pytest.mark.parametrize(
    "hashed",
    [
        "$apr1$Xq3vT9bn$JArnJltirOXLSuMqU/GMO1",
        "$$apr1$$Xq3vT9bn$$JArnJltirOXLSuMqU/GMO1",  # As escaped for Docker Compose.
        "$1$salt$qJH7.N4xYta3aEG/dfqo/0",
        "$2y$05$" + "a" * 53,
        "$6$rounds=5000$salt$" + "a" * 86,
        "$y$j9T$salt$" + "a" * 43,
        "$argon2id$v=19$m=65536,t=3,p=4$c2FsdA$aGFzaA",
        "$P$B" + "a" * 30,
        "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=",
        "{SSHA}W6ph5Mm5Pz8GgiULbPgzG37mj9hzYWx0",
        "{PLAIN}open-sesame",
        "rqXexS6ZhobKA:comment",
        "_J9..rasmBYk8r9AiWNc",
        "pbkdf2_sha256$600000$salt$aGFzaA==",
        base64.b64encode(b"$2a$14$" + b"a" * 53).decode(),
        "realm:" + "0f" * 16,
    ],
)
def test_password_hash_is_rejected_without_being_shown(tmp_path: Path, hashed: str) -> None:
    (tmp_path / "users").write_text(f"team:{hashed}\n")
    (tmp_path / "users").chmod(0o600)
    site = {"hosts": ["*"], "origins": ["http://localhost"], "access": {"password_file": "users"}}
    (tmp_path / "neurocache.toml").write_text(add_site("", site))
    with pytest.raises(ConfigError) as raised:
        load_config({}, {}, directory=tmp_path)
    (fault,) = raised.value.faults
    assert "password hash" in fault and hashed not in fault


@pytest.mark.parametrize(
    "text", ["pa$$word", "$ecret$auce", "correct-horse", "a:b:c", "0f" * 16, "k7Qm2xLp9RtZw"]
)
def test_password_with_unusual_characters_is_accepted(tmp_path: Path, text: str) -> None:
    (tmp_path / "users").write_text(f"team:{text}\n")
    assert read_password_file(tmp_path / "users").reveal() == f"team:{text}"


@pytest.mark.parametrize("network", ["::ffff:192.0.2.7", "::FFFF:c000:207", "::ffff:192.0.2.0/120"])
@pytest.mark.parametrize(
    ("table", "key", "expected"),
    [
        ("access", "deny", [403, 200]),
        ("access", "allow", [200, 403]),
        ("client", "networks", [403, 200]),
    ],
)
async def test_ipv4_mapped_network_matches_the_ipv4_client(
    *,
    origin: ScriptedOrigin,
    tmp_path: Path,
    network: str,
    table: str,
    key: str,
    expected: list[int],
) -> None:
    """RFC 4291 section 2.5.5.2."""
    origin.gives(b"/page", b"page")
    rules: dict[str, Any] = {table: [{"path": ["/page"], key: [network]}]}
    async with open_crowded_site(origin, tmp_path, **rules) as site:
        clients = ("192.0.2.7", "198.51.100.7")
        replies = [await site.start_request(b"/page", client=client) for client in clients]
    assert [reply.status for reply in replies] == expected
