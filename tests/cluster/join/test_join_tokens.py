"""Tests of the join token format, redemption rules and the resulting membership changes."""

from __future__ import annotations

import pytest

from neuro.cluster.join.join_token import JoinError, JoinToken
from neuro.cluster.join.token_registry import (
    COUNT_MAX,
    KEPT_S,
    TokenRecord,
    TokenRegistry,
    plan_changes,
)
from neuro.cluster.metadata.limits import SYSTEM_VALUE_BYTES_MAX
from neuro.raft import Change, ChangeKind, Configuration
from neuro.raft.configuration import change_configuration, leave_joint
from neuro.util.units import Address

TOKEN = JoinToken(
    Address("203.0.113.7", 7002), bytes(range(16)), b"sixteen letters!", 1_800_000_000
)
ADDRESSES = tuple((node, f"m{node}:7001 m{node}:7002") for node in (1, 2, 3))
THREE = Configuration(voters=(1, 2, 3), addresses=ADDRESSES)
NEW = "new:7001 new:7002"


def test_a_token_is_one_short_word_that_no_log_shows_by_mistake() -> None:
    text = TOKEN.to_text()
    assert JoinToken.from_text(f" {text}\n") == TOKEN
    assert len(text) < 90
    assert "sixteen" not in repr(TOKEN)


def test_mistyped_token_is_reported_as_invalid() -> None:
    text = TOKEN.to_text()
    for at in range(len(text) - 1):  # the last one has bits to spare
        other = "A" if text[at] != "A" else "B"
        for wrong in (text[:at], text[:at] + text[at + 1 :], text[:at] + other + text[at + 1 :]):
            with pytest.raises(JoinError, match="invalid or incomplete join token"):
                JoinToken.from_text(wrong)


def create_token(group: Configuration, replaces: int = 0) -> TokenRegistry:
    token_records = TokenRegistry()
    token_records.add("a", TokenRecord(100, replaces), group, 0)
    return token_records


def walk(token_record: TokenRecord, group: Configuration) -> list[Configuration]:
    """Return each intermediate configuration of the join."""
    way = []
    while changes := plan_changes(token_record, group, 0):
        group = change_configuration(group, changes)
        group = leave_joint(group) if group.is_joint else group
        way.append(group)
    return way


def test_an_id_is_never_given_twice_also_where_its_machine_never_came() -> None:
    group = change_configuration(THREE, [Change(ChangeKind.REMOVE, 3)])
    token_records = create_token(group)
    assert token_records.redeem("a", "key", NEW, group, 0).node == 4
    assert token_records.revoke_unused(group) == 1
    token_records.add("b", TokenRecord(100), group, 0)
    assert token_records.redeem("b", "other", NEW, group, 0).node == 5


def test_expired_token_is_rejected_even_for_its_redeemer() -> None:
    token_records = create_token(THREE)
    taken = token_records.redeem("a", "key", NEW, THREE, 100)
    assert token_records.redeem("a", "key", "elsewhere:1 elsewhere:2", THREE, 100) == taken
    with pytest.raises(JoinError, match="has expired"):
        token_records.redeem("a", "key", NEW, THREE, 101)
    assert plan_changes(taken, THREE, 100 + KEPT_S)
    assert not plan_changes(taken, THREE, 101 + KEPT_S)


def test_a_new_machine_does_not_vote_at_once_nor_take_a_members_address() -> None:
    token_records = create_token(THREE)
    with pytest.raises(JoinError, match="already used by node 2"):
        token_records.redeem("a", "key", "m2:7001 m2:7002", THREE, 0)
    (after,) = walk(token_records.redeem("a", "key", NEW, THREE, 0), THREE)
    assert (after.voters, after.promotable) == ((1, 2, 3), (4,))


@pytest.mark.parametrize(
    ("address", "voters"), [(NEW, [(1, 2, 3), (1, 2, 4)]), ("m3:7001 m3:7002", [(1, 2), (1, 2)])]
)
def test_a_machine_takes_an_old_ones_place(address: str, voters: list[tuple[int, ...]]) -> None:
    way = walk(create_token(THREE, replaces=3).redeem("a", "key", address, THREE, 0), THREE)
    assert [each.voters for each in way] == voters
    assert way[-1].removed == (3,)
    assert 4 in (*way[-1].voters, *way[-1].promotable)


def test_learner_is_promoted_if_the_replaced_member_is_gone() -> None:
    taken = create_token(THREE, replaces=3).redeem("a", "key", NEW, THREE, 0)
    group = change_configuration(walk(taken, THREE)[0], [Change(ChangeKind.REMOVE, 3)])
    assert walk(taken, group)[-1].promotable == (4,)


def test_impossible_join_gets_no_token() -> None:
    with pytest.raises(JoinError, match="node 9 is not a member"):
        create_token(THREE, replaces=9)


def test_maximum_of_open_tokens_fits_the_log_and_expired_ones_are_pruned() -> None:
    token_records = TokenRegistry()
    for number in range(COUNT_MAX):
        token_records.add(name := f"{number:064}", TokenRecord(100), THREE, 0)
        token_records.redeem(name, "k" * 66, f"{number:0260} {number:0260}", THREE, 0)
    assert len(token_records.to_bytes()) < SYSTEM_VALUE_BYTES_MAX
    assert TokenRegistry.from_bytes(token_records.to_bytes()) == token_records
    with pytest.raises(JoinError, match="too many active join tokens"):
        token_records.add("more", TokenRecord(200), THREE, 100)
    token_records.add("more", TokenRecord(2 * KEPT_S), THREE, 101 + KEPT_S)
    assert list(token_records.known) == ["more"]
