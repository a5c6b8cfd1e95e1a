"""Rollout state machine: all nodes validate a revision, one canaries it, all activate it.

These are pure functions without a clock. Any node may take the next step, because the state is
updated by compare-and-swap. At most two configurations run at the same time. The field names of
`Entry` and `State` are persisted in the Raft log, and those of `Report` are sent between nodes.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from neuro.cluster.coordination.call_codec import Unsigned
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from neuro.telemetry.schemas.counters import EdgeStats

CHECK: Final = "check"
CANARY: Final = "canary"
CHECK_S: Final = scale_deadline(30.0)
"""Timeout for a live node's validation report. Thousands of new sites take seconds."""
CANARY_S: Final = 30
"""Default canary duration. 18 s detects a 10% failure rate at 5 requests/s, or 2% at 50."""
REQUESTS_MIN: Final = 30
FAILURES_MIN: Final = 3
P_VALUE_MAX: Final = 3e-5
"""Significance level: four standard deviations, because the test is repeated every second."""
FINAL_P_VALUE_MAX: Final = 0.02
"""Significance level of the single final test, for a quiet site where most requests failed."""
ALL_CHANGED: Final = ""
"""Title of the sample that sums all changed sites."""
NAMED_NODES_MAX: Final = 10
KEPT_COUNT_MAX: Final = 20
FORMER_FILES_MAX: Final = 32
"""Limit for imports, and separately for pushes, so that those cannot displace the nodes' file."""
KEPT_BYTES_MAX: Final = 48 << 20
PACKED_BYTES_MAX: Final = KEPT_BYTES_MAX // 3
"""Size limit of one packed revision, so that the active, previous and next ones always fit."""
FIRST_IMPORT_MS_MAX: Final = 1 << 33
"""Above any Unix time in seconds, and below the `Entry.changed_ms` of any push or edit."""


class Counts(NamedTuple):
    """Number of responses of a node, and how many had a status of 400 or higher."""

    requests: Unsigned = 0
    failures: Unsigned = 0

    @classmethod
    def from_stats(cls, edge: EdgeStats) -> Counts:
        """Return the response and failure counts from the edge service's statistics."""
        classes = edge["status_class"]
        return cls(sum(classes[2:]), sum(classes[4:]))

    def since(self, earlier: Counts) -> Counts:
        """Return the increase of each count since `earlier`."""
        return Counts(*(now - then for now, then in zip(self, earlier, strict=True)))


class SiteResponseCounts(NamedTuple):
    """Response counts of a site. `failures` are 4xx and 5xx; `server_errors` are only 5xx."""

    requests: Unsigned = 0
    failures: Unsigned = 0
    server_errors: Unsigned = 0

    @classmethod
    def total(cls, parts: Iterable[SiteResponseCounts]) -> SiteResponseCounts:
        """Return the field-by-field sum of the response counts in `parts`."""
        return cls(*map(sum, zip(*parts, strict=True)))


class SiteCanaryCounts(NamedTuple):
    """One site's response counts on one node, before and during the canary phase of a rollout.

    `title` is the name of a site that the new configuration changes, or `ALL_CHANGED` (empty) for
    the sum of all such sites.
    """

    title: str
    before: SiteResponseCounts
    during: SiteResponseCounts


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """Metadata of one configuration revision in the history."""

    number: int = 0
    digest: str
    size_bytes: int
    at_s: int = 0
    node: int = 0
    note: str = ""
    canary_s: int = 0
    before: int = 0
    """Revision that a rollback from this one returns to."""
    purges_cache: bool = False
    """Whether this is a rollback that purges the objects of the sites it changes."""
    settings_digest: str = ""
    """`digest_settings` of the text."""
    is_import: bool = False
    """Whether the revision is the file of `node`, submitted by a start or a reload."""
    was_active: bool = False
    decision: str = ""
    """Why the revision was aborted, or the result of its canary phase."""
    is_edit: bool = False
    """Whether the text was derived from the previous revision, and so is not from a file."""
    patched: int = 0
    """The revision whose stored data precedes this one's, which is then only a patch; or 0."""
    changed_ms: int = 0
    """Orders revisions independently of the log: the Unix time of the push or edit, but at least 1
    more than for the revision that it replaces. An import has only that minimum, because a node
    that starts with a file may not know of later changes. See also `order_import`.
    """
    log_id: str = ""
    """ID of the log in which the revision was made."""


class FormerFile(NamedTuple):
    """An imported or pushed file that has been active, and whose entry has left the history."""

    number: int
    settings_digest: str
    is_import: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """Cluster-wide rollout state: the history, the active revision and any rollout in progress."""

    entries: tuple[Entry, ...] = ()
    stable: int = 0
    """Number of the active revision, to which an aborted rollout returns; 0 if there is none yet.
    """
    next: int = 0
    step: Literal["", "check", "canary"] = ""
    canary_node: int = 0
    former_files: tuple[FormerFile, ...] = ()
    """Lets a node with an empty data directory recognize its file as outdated, not as changed."""

    def find(self, number: int) -> Entry | None:
        """Return the history entry of revision `number`, or None if it is unknown or was pruned."""
        return next((entry for entry in self.entries if entry.number == number), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """One node's progress in a configuration rollout, which other nodes request from it.

    It holds the revision that the node runs (`revision`), any error that it found in the new
    revision (`candidate_error`), and its response counts before and during the canary phase.
    """

    revision: Unsigned = 0
    apply_error: str = ""
    """Why the node does not run the active revision; empty if it does."""
    candidate: Unsigned = 0
    """Revision that the node has validated, to which the remaining fields refer."""
    candidate_error: str = ""
    replay: tuple[tuple[str, str, Unsigned, Unsigned, str], ...] = ()
    """Dry-run results, as the rows that `dry_run.replay` returns."""
    overrides: tuple[str, ...] = ()
    """Messages about the parts of the candidate that have no effect on this node."""
    before: Counts = Counts()  # noqa: RUF009  (a tuple)
    """Response counts in the minute before validation."""
    canary_elapsed_s: Unsigned = 0
    samples: tuple[SiteCanaryCounts, ...] = ()
    """Response counts by changed site; empty until the canary phase begins."""


def order_import(state: State, entry: Entry) -> Entry:
    """Set the `changed_ms` of a revision from a node's file, whose time of change is unknown.

    Of two first revisions, the earlier one wins. A new node that starts first after the loss of the
    log therefore does not replace the revision that the other nodes have saved.
    """
    return replace(entry, changed_ms=0 if state.stable else FIRST_IMPORT_MS_MAX - entry.at_s)


def begin(state: State, entry: Entry) -> State:
    """Return the state in which the rollout of the new configuration revision `entry` has begun.

    Its first step is validation by all nodes.
    """
    stable = state.find(state.stable)
    previous_ms = stable.changed_ms if stable else 0
    state = add_entry(state, replace(entry, changed_ms=max(entry.changed_ms, previous_ms + 1)))
    return replace(state, next=state.entries[-1].number, step=CHECK)


def add_entry(state: State, entry: Entry) -> State:
    """Number a revision and add it to the history, whose oldest entries are dropped at a limit."""
    last = state.entries[-1].number if state.entries else 0
    entry = replace(entry, number=max(entry.number, last + 1))
    stable = state.find(state.stable)
    needed = (entry.number, state.next, state.stable, stable.before if stable else 0)
    kept = [*state.entries, entry]
    for old in [each for each in kept if each.number not in needed]:
        if len(kept) > KEPT_COUNT_MAX or sum(each.size_bytes for each in kept) > KEPT_BYTES_MAX:
            kept.remove(old)
            state = _remember_file(state, old)
    return replace(state, entries=tuple(kept))


def _remember_file(state: State, entry: Entry) -> State:
    if entry.is_edit or not (entry.was_active and entry.settings_digest):
        return state
    files = [*state.former_files, FormerFile(entry.number, entry.settings_digest, entry.is_import)]
    alike = [each for each in files if each.is_import == entry.is_import]
    if len(alike) > FORMER_FILES_MAX:
        files.remove(alike[0])
    return replace(state, former_files=tuple(files))


def end(state: State, decision: str, *, is_accepted: bool = False) -> State:
    """Return the state in which the current configuration rollout has ended.

    Args:
        decision: Explanation of the outcome, to store in the revision history.
        is_accepted: Whether the new revision becomes active. Otherwise it is aborted.
    """
    entries = tuple(
        replace(each, decision=decision, was_active=is_accepted)
        if each.number == state.next
        else each
        for each in state.entries
    )
    stable = state.next if is_accepted else state.stable
    return State(entries=entries, stable=stable, former_files=state.former_files)


def advance(state: State, live: Mapping[int, Report], age_s: float) -> State:
    """Move a configuration rollout to its next step if the current one is finished.

    All nodes validate the new revision, the busiest node runs it as a canary, and then it becomes
    active. An error on any node, or a higher failure rate on the canary, aborts it.

    Args:
        live: Latest report of each live node, by node ID.
        age_s: Seconds since the caller first saw the current step, for timeouts.

    Returns:
        The new state, or `state` itself if there is nothing to do yet.
    """
    entry = state.find(state.next)
    if entry is None:
        return state
    reports = {
        node: report for node, report in sorted(live.items()) if report.candidate == state.next
    }
    for node, report in reports.items():
        if report.candidate_error:
            return end(state, f"node {node}: {report.candidate_error}")
    if state.step == CANARY:
        if state.canary_node not in live or age_s > entry.canary_s + CHECK_S:
            return end(state, f"canary node {state.canary_node} stopped reporting")
        return _evaluate_canary(state, entry, reports)
    if len(reports) < len(live) and age_s <= CHECK_S:
        return state
    if not reports:
        return end(state, "no node validated the revision: it was not fully replicated")
    busiest = max(reports, key=lambda node: reports[node].before.requests)  # Busiest node.
    if not entry.canary_s or not state.stable:
        return end(state, "", is_accepted=True)
    # An unreachable node has an empty report. It may be the only one that could show a regression.
    if 2 * len(reports) <= len(live) or Report() in live.values():
        silent = ", ".join(map(str, sorted(live.keys() - reports.keys())[:NAMED_NODES_MAX]))
        fix = "check that the nodes reach each other's cluster port, or push with `--canary 0s`"
        return end(state, f"too few nodes validated the revision (no report from {silent}): {fix}")
    if len(reports) == 1 or not reports[busiest].before.requests:
        lacking = "other node" if len(reports) == 1 else "request in the last minute"
        return end(state, f"canary phase skipped: there was no {lacking}", is_accepted=True)
    return replace(state, step=CANARY, canary_node=busiest)


def _evaluate_canary(state: State, entry: Entry, reports: Mapping[int, Report]) -> State:
    canary = reports.get(state.canary_node)
    if canary is None:
        return state
    others = [report for node, report in reports.items() if node != state.canary_node]
    is_over = canary.canary_elapsed_s >= entry.canary_s
    comparisons = _compare(canary, others)
    for each in comparisons:
        if each.is_regression(is_final=is_over):
            return end(state, each.describe(state.canary_node))
    if not is_over:
        return state
    total = comparisons[-1]
    summary = total.describe(state.canary_node)
    baseline_requests = max(total.others.requests, total.before.requests)
    is_shown = min(total.canary.requests, baseline_requests) >= REQUESTS_MIN
    return end(
        state,
        summary if is_shown else f"{summary}: too few requests for a comparison",
        is_accepted=True,
    )


class _Comparison(NamedTuple):
    """One kind of failure on the canary node, and its two baselines."""

    canary: Counts
    others: Counts
    """The other nodes during the same period, which an origin outage affects too."""
    before: Counts
    """The canary node before the revision, which accounts for an existing scanner."""
    scope: str = ""
    has_server_errors_only: bool = False

    def is_regression(self, *, is_final: bool) -> bool:
        """Whether the canary's failure rate is significantly higher than both baselines."""
        canary = self.canary
        if canary.failures < FAILURES_MIN:
            return False
        if not is_final and min(canary.requests, self.others.requests) < REQUESTS_MIN:
            return False
        is_broken = is_final and 2 * canary.failures >= canary.requests
        baselines = [each for each in (self.others, self.before) if each.requests]
        if not baselines:
            # A new site. Its 4xx responses may be intended.
            return is_broken and self.has_server_errors_only
        limit = FINAL_P_VALUE_MAX if is_broken else P_VALUE_MAX
        pooled = Counts(*map(sum, zip(*baselines, strict=True)))
        return compute_p_value(canary, pooled) < limit and all(
            compute_p_value(canary, each) < limit
            if each.requests >= REQUESTS_MIN
            # Too small to prove a difference, but it can show that there is none.
            else 2 * each.failures * canary.requests < canary.failures * each.requests
            for each in baselines
        )

    def describe(self, canary_node: int) -> str:
        """Return the counts as a sentence for the revision history."""
        canary, others = self.canary, self.others
        return (
            f"{canary.failures} of {canary.requests} requests failed on node {canary_node}, "
            f"{others.failures} of {others.requests} on the others{self.scope}"
        )


def _compare(canary: Report, others: list[Report]) -> list[_Comparison]:
    """Return the comparisons to make. The last one covers all failures of all changed sites."""
    if not canary.samples:
        return [_Comparison(Counts(), Counts(), Counts())]
    elsewhere = [{each.title: each.during for each in report.samples} for report in others]
    comparisons = []
    for title, before, own in canary.samples:
        rows = (
            own,
            SiteResponseCounts.total(each[title] for each in elsewhere if title in each),
            before,
        )
        scope = "changed sites" if title == ALL_CHANGED else f"site {title}"
        now, peers, earlier = (Counts(row.requests, row.server_errors) for row in rows)
        comparisons.append(_Comparison(now, peers, earlier, f" ({scope}, 5xx)", True))
        now, peers, earlier = (Counts(row.requests, row.failures) for row in rows)
        comparisons.append(_Comparison(now, peers, earlier, f" ({scope}, 4xx and 5xx)"))
    return comparisons


def compute_p_value(canary: Counts, baseline: Counts) -> float:
    """Return the p-value for the hypothesis that the canary fails more often than the baseline.

    This is the probability of at least this many canary failures if both had the same failure rate.
    It is 1 if the canary's failure rate is not the higher one.

    Source: Fisher's exact test, one-sided. It is valid for few requests, too.
    """
    # The counters are not read atomically, so failures can briefly exceed requests.
    canary, baseline = (Counts(each.requests, min(each)) for each in (canary, baseline))
    if canary.failures * baseline.requests <= baseline.failures * canary.requests:
        return 1.0
    failures = canary.failures + baseline.failures
    log_total = _log_binomial(canary.requests + baseline.requests, failures)
    p_value = 0.0
    for own in range(canary.failures, min(failures, canary.requests) + 1):
        log_ways = _log_binomial(canary.requests, own)
        term = math.exp(log_ways + _log_binomial(baseline.requests, failures - own) - log_total)
        p_value += term
        if term <= p_value * 1e-6:
            break
    return p_value


def _log_binomial(n: int, k: int) -> float:
    return math.lgamma(n + 1) - math.lgamma(k + 1) - math.lgamma(n - k + 1)
