"""Tests of the join token format, redemption rules and the resulting membership changes."""

from __future__ import annotations

import pytest

from neuro.cluster.join.join_token import EnrolmentError, Token
from neuro.cluster.join.token_registry import (
    COUNT_MAX,
    KEPT_S,
    Invitation,
    Invitations,
    plan_changes,
)
from neuro.cluster.metadata.limits import SECRET_BYTES_MAX
from neuro.raft import Change, ChangeKind, Configuration
from neuro.raft.configuration import change_configuration, leave_joint
from neuro.units import Address

TOKEN = Token(Address("203.0.113.7", 7002), bytes(range(16)), b"sixteen letters!", 1_800_000_000)
ADDRESSES = tuple((node, f"m{node}:7001 m{node}:7002") for node in (1, 2, 3))
THREE = Configuration(voters=(1, 2, 3), addresses=ADDRESSES)
WITH_WITNESS = Configuration(voters=(1, 2, 3), witnesses=(3,), addresses=ADDRESSES)
NEW = "new:7001 new:7002"


def test_a_token_is_one_short_word_that_no_log_shows_by_mistake() -> None:
    text = TOKEN.to_text()
    assert Token.from_text(f" {text}\n") == TOKEN
    assert len(text) < 90
    assert "sixteen" not in repr(TOKEN)


def test_a_letter_that_was_lost_or_changed_is_told_from_a_refusal() -> None:
    text = TOKEN.to_text()
    for at in range(len(text) - 1):  # the last one has bits to spare
        other = "A" if text[at] != "A" else "B"
        for wrong in (text[:at], text[:at] + text[at + 1 :], text[:at] + other + text[at + 1 :]):
            with pytest.raises(EnrolmentError, match="invalid or incomplete join token"):
                Token.from_text(wrong)


def invite(group: Configuration, **wanted: int) -> Invitations:
    invitations = Invitations()
    is_witness, replaces = bool(wanted.get("witness")), wanted.get("replaces", 0)
    invitations.add("a", Invitation(100, is_witness, replaces), group, 0)
    return invitations


def walk(invitation: Invitation, group: Configuration) -> list[Configuration]:
    """Return each intermediate configuration of the join."""
    way = []
    while changes := plan_changes(invitation, group, 0):
        group = change_configuration(group, changes)
        group = leave_joint(group) if group.is_joint else group
        way.append(group)
    return way


def test_an_id_is_never_given_twice_also_where_its_machine_never_came() -> None:
    group = change_configuration(THREE, [Change(ChangeKind.REMOVE, 3)])
    invitations = invite(group)
    assert invitations.take("a", "key", NEW, group, 0).node == 4
    assert invitations.withdraw(group) == 1
    invitations.add("b", Invitation(100), group, 0)
    assert invitations.take("b", "other", NEW, group, 0).node == 5


def test_after_its_end_not_even_the_machine_that_took_it_gets_anything() -> None:
    invitations = invite(THREE)
    taken = invitations.take("a", "key", NEW, THREE, 100)
    assert invitations.take("a", "key", "elsewhere:1 elsewhere:2", THREE, 100) == taken
    with pytest.raises(EnrolmentError, match="has expired"):
        invitations.take("a", "key", NEW, THREE, 101)
    assert plan_changes(taken, THREE, 100 + KEPT_S)
    assert not plan_changes(taken, THREE, 101 + KEPT_S)


def test_a_new_machine_does_not_vote_at_once_nor_take_a_members_address() -> None:
    invitations = invite(THREE)
    with pytest.raises(EnrolmentError, match="already used by node 2"):
        invitations.take("a", "key", "m2:7001 m2:7002", THREE, 0)
    (after,) = walk(invitations.take("a", "key", NEW, THREE, 0), THREE)
    assert (after.voters, after.promotable) == ((1, 2, 3), (4,))


@pytest.mark.parametrize(
    ("group", "address", "voters", "witnesses"),
    [
        (THREE, NEW, [(1, 2, 3), (1, 2, 4)], ()),
        (THREE, "m3:7001 m3:7002", [(1, 2), (1, 2)], ()),
        (WITH_WITNESS, NEW, [(1, 2, 4)], (4,)),
        (WITH_WITNESS, "m3:7001 m3:7002", [(1, 2), (1, 2, 4)], (4,)),
    ],
)
def test_a_machine_takes_an_old_ones_place_and_kind(
    group: Configuration, address: str, voters: list[tuple[int, ...]], witnesses: tuple[int, ...]
) -> None:
    way = walk(invite(group, replaces=3).take("a", "key", address, group, 0), group)
    assert [each.voters for each in way] == voters
    assert (way[-1].witnesses, way[-1].removed) == (witnesses, (3,))
    assert 4 in (*way[-1].voters, *way[-1].promotable)


def test_whoever_waited_for_a_place_that_was_given_up_votes_all_the_same() -> None:
    taken = invite(THREE, replaces=3).take("a", "key", NEW, THREE, 0)
    group = change_configuration(walk(taken, THREE)[0], [Change(ChangeKind.REMOVE, 3)])
    assert walk(taken, group)[-1].promotable == (4,)


def test_nobody_is_invited_who_could_never_come() -> None:
    for group in (Configuration(voters=(1,)), WITH_WITNESS):
        with pytest.raises(EnrolmentError, match="cannot add a witness"):
            invite(group, witness=1)
    with pytest.raises(EnrolmentError, match="node 9 is not a member"):
        invite(THREE, replaces=9)


def test_as_many_as_may_be_open_fit_into_the_log_and_ended_ones_make_room() -> None:
    invitations = Invitations()
    for number in range(COUNT_MAX):
        invitations.add(name := f"{number:064}", Invitation(100), THREE, 0)
        invitations.take(name, "k" * 66, f"{number:0260} {number:0260}", THREE, 0)
    assert len(invitations.to_bytes()) < SECRET_BYTES_MAX
    assert Invitations.from_bytes(invitations.to_bytes()) == invitations
    with pytest.raises(EnrolmentError, match="too many active join tokens"):
        invitations.add("more", Invitation(200), THREE, 100)
    invitations.add("more", Invitation(2 * KEPT_S), THREE, 101 + KEPT_S)
    assert list(invitations.known) == ["more"]
