"""Alert rules for the dashboard and CLI, each with a command to investigate or fix the problem.

The rules are pure functions of the status document and the recent history. Each checks one
condition.
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Final

from neuro.server.reports.member_health import OBSERVED_REASONS
from neuro.telemetry.alerts import Problem, Row, make_alerts, make_expiry_alert
from neuro.util.units import format_age

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

    from neuro.server.reports.schemas import Status
    from neuro.telemetry.schemas.kv_stats import Store
    from neuro.telemetry.schemas.node_stats import Origin
    from neuro.telemetry.schemas.status import Alert

ERRORS_SHARE_MAX: Final = 0.01
"""Share of recent responses that may be 5xx. Occasional origin errors below this are normal."""
REQUESTS_MIN: Final = 20
"""Minimum number of requests for the error rate to be meaningful."""
BACKLOG_MIN: Final = 32
"""Waiting requests that count as a backlog: more than a typical application has workers."""
SLOW_FIRST_BYTE_S: Final = 1.0
"""A faster origin is merely busy, however many requests it works on."""
SYNC_S_MAX: Final = 0.1
"""Limit for the p99 of WAL fsync. A slower disk causes leader changes."""
FAILURE_S: Final = 3_600.0
"""How long an unhandled exception stays visible as an alert, so that it is not missed."""
CRASH_S: Final = 86_400.0
"""How long a crash stays visible as an alert."""

_REASONS: Final = {
    "edge_not_listening": ("the edge is not listening yet", "neurocache ctl health"),
    "engine_stalled": ("an engine thread is not responding", "neurocache doctor"),
    "store_starting": (
        "the KV store is still catching up with the leader after the restart",
        "neurocache ctl members list",
    ),
    "purges_replaying": (
        "missed purges are being applied; objects cached before the restart are not served yet",
        "neurocache ctl health",
    ),
    "warming": (
        "warming the cache with the most requested objects of other nodes",
        "neurocache ctl health",
    ),
    "unregistered": (
        "this node has not registered with the cluster since its start",
        "neurocache ctl health",
    ),
    "config_missing": (
        "the cluster configuration is missing or unusable, so this node responds with 503",
        "neurocache ctl config history",
    ),
    "purges_failing": (
        "purges fail because the purge log cannot be written to disk",
        "neurocache ctl log --status 5xx",
    ),
    "drained": (
        "the node is drained and stays out of rotation until the drain is undone",
        "neurocache ctl drain --undo",
    ),
    "draining": ("the node is shutting down", "neurocache ctl health"),
}
_STORE_REASONS: Final = {
    "store_no_leader": "the KV store has no leader: a quorum of members must be running",
    "store_corrupt": "this member's state differs from that of most voters, so it rejects KV "
    "requests",
    "store_ended": "the Raft member of this node has failed, so the node misses purges: "
    "fix the cause given in its log, then restart the node",
    "store_cannot_vote": "this member has an empty or older disk, and cannot vote until it has "
    "caught up with a leader or reached all initial members",
    "store_removed": "this member was removed from the cluster",
}


def evaluate_alerts(
    status: Status,
    minutes: Sequence[Mapping[str, float]],
    of_features: Iterable[Alert] = (),
    problems: Iterable[Problem] = (),
) -> list[Alert]:
    """Return the node's current alerts, errors first.

    Args:
        status: The document of `/api/v1/status`.
        minutes: History points of the last few minutes.
        of_features: The alerts that the features report themselves.
        problems: Why the cluster is not healthy.

    Returns:
        Rows with `level` (`error`, `warning` or `notice`), `text`, `command` and `page`.
    """
    store = status["store"]
    by_page: list[tuple[str, Iterable[Row]]] = [
        ("cluster", _check_node(status)),
        ("", _check_sites(status)),
        ("configuration", _check_reload(status)),
        ("", _check_failures(status)),
        ("cache?tab=objects", _check_cache(status)),
        ("cluster", _check_cluster(status, problems)),
        ("traffic?kind=5xx&range=hour", _check_error_rate(minutes)),
        ("traffic", _check_history(status)),
        ("", check_supervisor(status)),
        *(("traffic", _check_origin(origin)) for origin in status["origins"]),
        *(("traffic", _check_backlog(origin)) for origin in status["origins"]),
        ("configuration", _check_certificates(status)),
        ("cluster", () if store is None else _check_kv_store(store)),
    ]
    found = [alert for page, rows in by_page for alert in make_alerts(page, rows)]
    return sorted([*found, *of_features], key=lambda row: row["level"] != "error")


def _check_sites(status: Status) -> Iterator[Row]:
    broken = status.get("broken_sites", ())
    for each in broken:
        site, reason = each["site"], each["reason"]
        if each["is_down"]:
            yield "error", f"site {site} is down (503): {reason}", "neurocache doctor"
        else:
            yield "warning", f"site {site} is at risk: {reason}", "neurocache doctor"


def _check_reload(status: Status) -> Iterator[Row]:
    if error := status.get("reload_error"):
        text = f"the last reload was rejected, so the previous configuration runs: {error}"
        yield "warning", text, "neurocache ctl config reload"
    if pending := status.get("needs_restart"):
        names = ", ".join(f"`{each}`" for each in pending)
        yield "warning", f"changed settings wait for a restart: {names}", "neurocache ctl restart"


def _check_failures(status: Status) -> Iterator[Row]:
    if (failures := status.get("failures")) and failures["last_ago_s"] < FAILURE_S:
        text = (
            f"unhandled exceptions on this node: {failures['count']}, most recently "
            f"`{failures['last']}`; see the log for details, and please report a bug"
        )
        yield "warning", text, "neurocache ctl status -o json"


def _check_cache(status: Status) -> Iterator[Row]:
    for warning in status["slab"].get("warnings", ()):
        yield "warning", f"{warning['text']}; {warning['fix']}", "neurocache doctor"


def _check_history(status: Status) -> Iterator[Row]:
    if error := status.get("history_error"):
        yield "warning", error, "neurocache doctor"


def _check_certificates(status: Status) -> Iterator[Row]:
    for each in status["certificates"]:
        if each["expiring_soon"]:
            command = each["fix"] or "neurocache ctl status -o json"
            yield make_expiry_alert(each["file"], each["days_left"], command)


def _check_node(status: Status) -> Iterator[Row]:
    for reason in status["reasons"]:
        if reason in _STORE_REASONS or reason.startswith("etcd_"):
            continue  # Reported separately, even if the node is ready.
        text, command = _REASONS.get(reason, (reason.replace("_", " "), "neurocache ctl health"))
        yield "error", text, command
    shared = status["shared"]
    if shared is not None and (error := shared["control_plane"].get("error")):
        yield "error", f"control plane: {error}", "neurocache ctl status"
    if shared is not None and shared.get("purge_revalidating"):
        text = "this node may be missing purges, so it revalidates cached objects with the origin"
        yield "warning", text, "neurocache doctor"
    if shared is not None and shared.get("purge_catchup") and status.get("ready"):
        text = "objects cached before the restart are not served until missed purges are applied"
        yield "warning", text, "neurocache ctl health"


def check_supervisor(status: Status) -> Iterator[Row]:
    """Report a recent crash, a failed restart, and an access log that cannot be opened."""
    if error := status.get("access_log_error"):
        yield "warning", error, "neurocache ctl status"
    if not (state := status.get("supervisor")):
        return
    now_s = datetime.fromisoformat(status["started_at"]).timestamp() + status["uptime_s"]
    if (crash := state["last_crash"]) and (age_s := max(0, now_s - crash["at_s"])) < CRASH_S:
        text = (
            f"crashes on this node: {state['crashes']}, most recently {format_age(age_s)} ago: "
            f"{crash['reason']}; please report a bug"
        )
        yield "warning", text, "neurocache doctor --bundle report.tar.gz"
    if error := state["restart_error"]:
        text = f"the last restart failed, so the previous program and configuration run: {error}"
        yield "warning", text, "neurocache ctl restart"


def _check_cluster(status: Status, problems: Iterable[Problem]) -> Iterator[Row]:
    """Report the cluster's problems, except those of this node that have a more specific rule."""
    own = int(status["id"])
    reasons = (member["reasons"] for member in status["members"] if member["node"] == own)
    needs_own = not OBSERVED_REASONS.isdisjoint(next(reasons, ()))
    for problem in problems:
        if problem.node != own or needs_own:
            yield problem.level, problem.text, problem.command


def _check_error_rate(minutes: Sequence[Mapping[str, float]]) -> Iterator[Row]:
    requests = sum(point["requests"] for point in minutes)
    errors = sum(point["errors"] for point in minutes)
    if requests >= REQUESTS_MIN and errors > ERRORS_SHARE_MAX * requests:
        share = f"{100 * errors / requests:.1f}% of responses are server errors (5xx)"
        yield "error", share, "neurocache ctl log --status 5xx"


def _check_origin(origin: Origin) -> Iterator[Row]:
    url = origin["url"]
    if origin["state"] == "unreachable":
        yield "error", f"origin {url} is unreachable", "neurocache doctor"
    elif origin["state"] != "up":
        yield (
            "error",
            f"origin {url} receives no requests: its state is {origin['state']}",
            "neurocache ctl status",
        )
    elif origin["health"] == "failing":
        yield (
            "error",
            f"origin {url} returns only errors",
            "neurocache ctl log --cache-status ERROR",
        )
    elif origin["health"] == "degraded":
        yield "warning", f"origin {url} fails intermittently", "neurocache ctl log --status 5xx"


def _check_backlog(origin: Origin) -> Iterator[Row]:
    """Report waiting requests. Only the operator can tell a full origin from a slow one."""
    url, first_byte_s = origin["url"], origin["recent_first_byte_s"]
    if origin["queued_requests"] >= BACKLOG_MIN:
        text = (
            f"{origin['queued_requests']} requests are queued for origin {url}: if crawlers send "
            "them, add a `[[site.challenge]]`; if the origin has free workers, raise "
            "`connections_max`"
        )
        yield "warning", text, "neurocache ctl site top"
    elif origin["pending_requests"] >= BACKLOG_MIN and first_byte_s >= SLOW_FIRST_BYTE_S:
        text = (
            f"about {origin['pending_requests']:.0f} requests are waiting for origin {url}, which "
            f"takes {first_byte_s:.1f} s: if it is overloaded, set the site's `connections_max`; "
            "if crawlers send them, add a `[[site.challenge]]`"
        )
        yield "warning", text, "neurocache ctl site top"


def _check_kv_store(store: Store) -> Iterator[Row]:
    for reason in store["reasons"]:
        if reason in _STORE_REASONS:
            yield "error", _STORE_REASONS[reason], "neurocache ctl members list"
    newest = max((member["version"] for member in store["members"]), default=0)
    old = [str(member["node"]) for member in store["members"] if 0 < member["version"] < newest]
    if old:
        text = (
            f"node {', '.join(old)} runs an older build: new cluster features stay disabled until "
            "it is upgraded"
        )
        yield "warning", text, "neurocache ctl members list"
    if store["disk"]["sync_p99_s"] > SYNC_S_MAX:
        text = f"slow disk: WAL fsync takes {1_000 * store['disk']['sync_p99_s']:.0f} ms (p99)"
        yield "warning", text, "neurocache ctl status -o json"
