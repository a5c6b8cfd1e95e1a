"""Hypothesis strategies for KV store commands."""

from __future__ import annotations

from typing import Any

from hypothesis import strategies as st

KEYS = st.sampled_from(["a", "a/1", "a/2", "a/2/x", "b", "é", "é/1", "\U0001f600"])
VALUES = st.sampled_from([b"", b"1", b"2", b"\xff\x00"])
LEASES = st.integers(0, 12)
TESTS = st.tuples(
    KEYS, st.sampled_from(["version", "mod_revision", "create_revision", "lease"]),
    st.sampled_from(["=", "!=", "<", ">"]), st.integers(0, 6),
) | st.tuples(KEYS, st.just("value"), st.sampled_from(["=", "!=", "<", ">"]), VALUES)  # fmt: skip
OPERATIONS = (
    st.tuples(st.just("put"), KEYS, VALUES, st.sampled_from([0, 0, 0, 2, 3]))
    | st.tuples(st.just("delete"), KEYS)
    | st.tuples(st.just("get"), KEYS)
)
COMMANDS = (
    st.tuples(st.just("put"), KEYS, VALUES, LEASES)
    | st.tuples(st.just("put"), KEYS, VALUES, st.just(0))
    | st.tuples(st.just("delete"), KEYS, st.booleans())
    | st.tuples(
        st.just("cas"), KEYS, st.none() | st.integers(0, 9), VALUES | st.just(b"1"), VALUES, LEASES
    )
    | st.tuples(
        st.just("txn"),
        st.lists(TESTS, max_size=3),
        st.lists(OPERATIONS, max_size=4),
        st.lists(OPERATIONS, max_size=4),
    )
    | st.tuples(st.just("lease_grant"), st.sampled_from([1_000, 2_000, 5_000]))
    | st.tuples(st.just("lease_keepalive"), LEASES)
    | st.tuples(st.just("lease_revoke"), LEASES)
    | st.tuples(st.just("tick"), st.sampled_from([0, 700, 1_400, 2_400]), st.just(700))
    | st.tuples(st.just("tick"), st.none(), st.sampled_from([500, 1_000, 3_000]))
)


def fill_in(command: tuple[Any, ...], time_ms: int) -> tuple[Any, ...]:
    """A tick without base is measured from the machine's time."""
    return ("tick", time_ms, command[2]) if command[:2] == ("tick", None) else command
