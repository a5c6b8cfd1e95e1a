"""The limits of the token registry, and the changes that it plans for a joining host."""

from __future__ import annotations

import json

import pytest

from neuro.cluster.join.join_token import JoinError
from neuro.cluster.join.token_registry import KEPT_S, TokenRecord, TokenRegistry, plan_changes
from neuro.raft import Change, ChangeKind, Configuration
from neuro.util.node_ids import NODE_ID_MAX
from tests.cluster.fake_driver import make_address, make_configuration

EXPIRY_S = 1_000
MEMBERS = make_configuration(1, 2, 3)


def make_redeemed(replaces: int = 0) -> TokenRecord:
    return TokenRecord(EXPIRY_S, replaces, "key", 4, make_address(4))


def test_new_token_displaces_only_expired_ones_that_no_host_is_joining_with() -> None:
    registry = TokenRegistry({"unused": TokenRecord(EXPIRY_S), "joining": make_redeemed()}, 4)
    registry.add("a", TokenRecord(2 * EXPIRY_S), MEMBERS, EXPIRY_S)
    assert "unused" in registry.known
    registry.add("b", TokenRecord(2 * EXPIRY_S), MEMBERS, EXPIRY_S + 1)
    assert list(registry.known) == ["joining", "a", "b"]


def test_highest_node_id_is_assigned_once() -> None:
    registry = TokenRegistry(dict.fromkeys("ab", TokenRecord(EXPIRY_S)), NODE_ID_MAX - 1)
    assert registry.redeem("a", "key", make_address(8), MEMBERS, 0).node == NODE_ID_MAX
    with pytest.raises(JoinError, match="has used all"):
        registry.redeem("b", "key", make_address(9), MEMBERS, 0)


def test_id_of_a_removed_member_is_neither_assigned_nor_abandoned() -> None:
    registry = TokenRegistry({"a": TokenRecord(EXPIRY_S)})
    configuration = make_configuration(1, 2, removed=(4,))
    assert registry.redeem("a", "key", make_address(9), configuration, 0).node == 5
    assert registry.list_abandoned_ids(configuration) == {3}


def test_fields_of_a_newer_version_are_ignored() -> None:
    stored = {"known": {"a": {"expires_at_s": EXPIRY_S, "newer": 1}}, "last_node": 4}
    registry = TokenRegistry.from_bytes(json.dumps(stored).encode())
    assert registry == TokenRegistry({"a": TokenRecord(EXPIRY_S)}, 4)


def test_host_is_added_until_the_end_of_the_grace_period() -> None:
    assert plan_changes(make_redeemed(), MEMBERS, EXPIRY_S + KEPT_S)
    assert not plan_changes(make_redeemed(), MEMBERS, EXPIRY_S + KEPT_S + 1)


@pytest.mark.parametrize(
    ("configuration", "replaces", "changes"),
    [
        pytest.param(make_configuration(1, removed=(4,)), 0, [], id="removed"),
        pytest.param(make_configuration(1, 4), 0, [], id="voter"),
        pytest.param(make_configuration(1, 3, 4), 3, [Change(ChangeKind.REMOVE, 3)], id="promoted"),
        pytest.param(
            make_configuration(1, learners=(3, 4)),
            3,
            [Change(ChangeKind.REMOVE, 3)],
            id="replaces a learner",
        ),
    ],
)
def test_token_plans_only_what_is_still_missing(
    configuration: Configuration, replaces: int, changes: list[Change]
) -> None:
    assert plan_changes(make_redeemed(replaces), configuration, 0) == changes
