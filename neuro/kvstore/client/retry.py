"""Retry policy of the KV client: whether, where and when to try again. Does no I/O.

A request is retried only if it is known to have had no effect, or if it is idempotent (reads, and
writes in a session). An unresponsive member gets only a share of the timeout, so that the other
members are tried too.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from neuro.errors import UnitError
from neuro.kvstore.client_protocol.errors import (
    ClientError,
    ClusterUnreachable,
    NotLeader,
    OutcomeUnknown,
    RequestTimeout,
)
from neuro.util.deadlines import scale_deadline
from neuro.util.units import Address, parse_address

if TYPE_CHECKING:
    from neuro.kvstore.client_protocol.member_status import MemberStatus

TIMEOUT_MS: Final = scale_deadline(5_000)
"""Default time limit for a request, including its retries."""
WATCH_SILENCE_S: Final = 15.0
"""Seconds without an event before a watch fails over: three missed progress events."""
PAUSE_MS_MIN: Final = 20
PAUSE_MS_MAX: Final = 500
"""Maximum backoff. An election takes 1 to 3 s and should see a few attempts, not hundreds."""
RETRYABLE_CODES: Final = frozenset(
    {
        "not_leader",
        "raft_busy",
        "raft_transferring",
        "replica_stopped",
        "replica_timeout",
        "server_busy",
        "state_corrupt",
        "cluster_unreachable",
        "connection_lost",
        "log_unavailable",
        "member_removed",
        "member_silent",
        "outcome_unknown",
        "tls_missing",
        "tls_unwanted",
        "node_untrusted",
        "certificate_refused",
    }
)
"""Error codes that are transient or specific to one member, so a retry may succeed."""
_NO_TLS: Final = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST"})
"""OpenSSL error reasons that mean the peer does not speak TLS."""


class ConnectionLost(ClientError):
    """The connection ended while the request was in flight."""

    code = "connection_lost"
    is_certain = False


class MemberSilent(ConnectionLost):
    """The member did not respond before the attempt timed out: it is hung or partitioned."""

    code = "member_silent"


class Attempts:
    """Retry state of one request: endpoint selection, backoff and the errors so far."""

    __slots__ = (
        "_endpoints", "_failures", "_first", "_silent", "_tried", "is_repeatable",
        "may_have_effect", "redirect",
    )  # fmt: skip

    def __init__(self, endpoints: Sequence[Address], first: int, *, is_repeatable: bool) -> None:
        """Start with the endpoint at index `first`."""
        self._endpoints = endpoints
        self._first = first
        self._tried = 0
        self._silent: set[Address] = set()
        self._failures: dict[Address, ClientError] = {}
        """The latest error from each member."""
        self.is_repeatable = is_repeatable
        self.redirect: Address | None = None
        self.may_have_effect = False

    @property
    def endpoint(self) -> Address:
        """The endpoint to try next. Unresponsive ones are used only if no others remain."""
        if self.redirect is not None:
            return self.redirect
        count, at = len(self._endpoints), self._first + self._tried
        for number in range(at, at + count):
            endpoint = self._endpoints[number % count]
            if endpoint not in self._silent:
                return endpoint
        return self._endpoints[at % count]

    def attempt_timeout_s(self, left_s: float) -> float:
        """Return the timeout of the next attempt, in seconds.

        The request's remaining time, `left_s`, is divided evenly among the endpoints that have not
        timed out yet, so that one hung member cannot use all of it.
        """
        responsive_count = len(self._endpoints) - len(self._silent)
        return left_s / max(responsive_count, 1 if self.redirect is None else 2)

    def is_inconclusive(self, error: ClientError, given_s: float) -> bool:
        """Whether to ignore a timeout because the attempt had too little time to succeed.

        That is the case if the request was never sent, the attempt's timeout `given_s` was below
        `PAUSE_MS_MAX`, and the endpoint has an earlier error, which is more informative.
        """
        is_unsent = isinstance(error, MemberSilent) and error.is_certain
        return is_unsent and given_s * 1_000 < PAUSE_MS_MAX and self.endpoint in self._failures

    def may_retry(self, error: ClientError) -> bool:
        """Record a failed attempt, and return whether the request should be retried.

        If so, the caller waits for `pause_ms` and then tries `endpoint`.
        """
        code = error.remote_code or error.code
        self._failures[self.endpoint] = error
        if not error.is_certain:
            self.may_have_effect = True
        if code not in RETRYABLE_CODES or not (error.is_certain or self.is_repeatable):
            return False
        if isinstance(error, MemberSilent):
            self._silent.add(self.endpoint)
        leader = find_leader(error)
        self.redirect = leader if leader != self.redirect and leader not in self._silent else None
        self._tried += 1
        return True

    @property
    def pause_ms(self) -> int:
        """Backoff before the next attempt; 0 while untried endpoints remain."""
        free_count = max(len(self._endpoints), 2 if self.redirect is not None else 1)
        if self._tried < free_count:
            return 0
        round_count = min(self._tried - free_count, 8)
        return min(PAUSE_MS_MIN << round_count, PAUSE_MS_MAX)

    @property
    def is_exhausted(self) -> bool:
        """Whether every endpoint was tried twice and all of them are unreachable."""
        return self._tried >= 2 * len(self._endpoints) and self._are_all_unreachable

    @property
    def _are_all_unreachable(self) -> bool:
        return all(isinstance(error, ClusterUnreachable) for error in self._failures.values())

    def explain(self, timeout_ms: int, *, is_read: bool) -> ClientError:
        """Build the final error of the request, listing each member tried and its error."""
        failures = self._failures
        summary = "; ".join(_describe(endpoint, error) for endpoint, error in failures.items())
        if self.may_have_effect and not is_read:
            text = f"no response within {timeout_ms} ms: {summary}"
            return OutcomeUnknown(text, remote_code="outcome_unknown")
        if failures and self._are_all_unreachable:
            code = next(reversed(failures.values())).remote_code
            endpoints = ",".join(str(endpoint) for endpoint in failures)
            return ClusterUnreachable(summary, remote_code=code, endpoints=endpoints)
        if any(_is_leaderless(error) for error in failures.values()):
            text = f"no leader within {timeout_ms} ms: {summary}"
            return RequestTimeout(text, remote_code="no_leader")
        text = f"no response within {timeout_ms} ms: {summary}"
        return RequestTimeout(text, remote_code="request_timeout")


def _describe(endpoint: Address, error: ClientError) -> str:
    name = f"`{endpoint}`"
    return error.message if name in error.message else f"{name}: {error.message}"


def _is_leaderless(error: ClientError) -> bool:
    leader = error.details.get("leader")
    return isinstance(error, NotLeader) and isinstance(leader, dict) and not leader.get("node")


def check_serves(endpoint: Address, status: MemberStatus) -> None:
    """Check from a `status` response that a member can serve requests that need a quorum.

    Raises:
        NotLeader: The member knows no leader.
        ClusterUnreachable: The member was removed from its cluster.
    """
    if status.get("removed"):
        text = f"`{endpoint}` was removed from its cluster"
        raise ClusterUnreachable(text, remote_code="member_removed", endpoints=str(endpoint))
    if not status.get("leader") and status.get("role") != "proxy":  # A proxy is no Raft member.
        text = f"`{endpoint}` has no leader"
        raise NotLeader(text, remote_code="not_leader", details={"leader": {"node": 0}})


class WatchCursor:
    """Position in a watch, for resuming on any member without lost or duplicate changes."""

    __slots__ = ("_delivered_count", "_skip_count", "next_revision")

    def __init__(self, next_revision: int) -> None:
        """Start at `next_revision`; 0 starts with the next change."""
        self.next_revision = next_revision
        self._delivered_count = 0
        """Changes of `next_revision` already delivered. A large revision spans several events."""
        self._skip_count = 0

    def resume(self) -> None:
        """Prepare for the server to restart the watch at `next_revision`."""
        self._skip_count = self._delivered_count

    def advance(self, event: dict[str, Any]) -> list[dict[str, Any]]:
        """Move past a watch event and return its changes that were not yet delivered."""
        changes: list[dict[str, Any]] = event.get("changes", [])
        new = changes[self._skip_count :]
        self._skip_count = max(0, self._skip_count - len(changes))
        following = event.get("next_revision") or event["revision"] + 1
        if following != self.next_revision:
            self.next_revision, self._delivered_count = following, 0
        self._delivered_count += sum(change["revision"] == following for change in new)
        return new


def find_leader(error: ClientError) -> Address | None:
    """Return the leader's client address from an error, or None if it names no leader."""
    leader = error.details.get("leader")
    try:
        return parse_address(str(leader["address"])) if isinstance(leader, dict) else None
    except KeyError, UnitError:
        return None


def make_unreachable(endpoint: Address, error: OSError) -> ClusterUnreachable:
    """Convert a connect or TLS handshake error to a `ClusterUnreachable`."""
    # TLS errors are recognized by their attributes, to avoid importing `ssl` without TLS.
    reason, code = error.strerror or str(error), "cluster_unreachable"
    if error.errno and reason.startswith("Connect call failed"):  # asyncio hides the cause
        reason = os.strerror(error.errno)
    text = f"cannot connect to `{endpoint}`: {reason}"
    if untrusted := getattr(error, "verify_message", ""):
        text = f"the certificate of `{endpoint}` is not trusted: {untrusted}"
        code = "node_untrusted"
    elif getattr(error, "reason", "") in _NO_TLS:
        text = f"`{endpoint}` does not use TLS"
        code = "tls_unwanted"
    return ClusterUnreachable(text, remote_code=code, endpoints=str(endpoint))


def make_rejected_error(endpoint: Address, *, has_tls: bool) -> ClusterUnreachable:
    """Build the error for a connection that the server closed before its first response."""
    text, code = f"`{endpoint}` requires TLS, or is not a node's client port", "tls_missing"
    if has_tls:
        text = (
            f"`{endpoint}` rejected the client certificate: it is revoked, expired or issued by "
            "another CA"
        )
        code = "certificate_refused"
    return ClusterUnreachable(text, remote_code=code, endpoints=str(endpoint))
