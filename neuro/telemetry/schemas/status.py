"""Sections of `GET /api/v1/status` that belong to no feature, and their metrics."""

from __future__ import annotations

import time
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any, Literal, NotRequired, TypedDict

from neuro.telemetry.stat_declarations import (
    Counter,
    Gauge,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping


class Expiry(TypedDict):
    """The end of a certificate's validity."""

    expires_at: str
    days_left: float
    expiring_soon: Annotated[bool, "Whether the certificate should be replaced now"]


class CertificateFile(Expiry):
    """A certificate used between nodes or for etcd."""

    file: str
    fix: Annotated[str, "Command that replaces it, if there is one"]


def declare_expiry_gauges(
    prefix: str, subject: str, label: str, get_label_value: Callable[[Any], str]
) -> tuple[Gauge, Gauge]:
    """Return the time-to-expiry and expiring-soon gauges for a list named `certificates`.

    If certificates have the same label value, the most urgent one counts.
    """

    def read_seconds(stats: Mapping[str, list[Expiry]]) -> dict[str, float]:
        left_s: dict[str, float] = {}
        for each in stats["certificates"]:
            seconds = datetime.fromisoformat(each["expires_at"]).timestamp() - time.time()
            name = get_label_value(each)
            left_s[name] = min(seconds, left_s.get(name, seconds))
        return left_s

    def read_is_soon(stats: Mapping[str, list[Expiry]]) -> dict[str, bool]:
        soon = {get_label_value(each) for each in stats["certificates"] if each["expiring_soon"]}
        return {name: name in soon for name in map(get_label_value, stats["certificates"])}

    seconds_help = f"Time until {subject} expires; negative once it has expired"
    soon_help = (
        f"1 if {subject} is overdue for replacement: it expires within 14 days or 1/6 of "
        "its validity period, whichever is shorter"
    )
    return (
        Gauge(f"{prefix}_expires_in_seconds", seconds_help, by=label, read=read_seconds),
        Gauge(f"{prefix}_expiring_soon", soon_help, by=label, read=read_is_soon),
    )


_EXPIRES_IN, _EXPIRING_SOON = declare_expiry_gauges(
    "certificate_file",
    "the cluster, etcd or CA certificate in this file",
    "file",
    lambda each: each["file"].rpartition("/")[2],  # The metrics need no login, so omit the path.
)


class CertificateFiles(TypedDict):
    """The certificates that are used within the cluster."""

    certificates: Annotated[list[CertificateFile], _EXPIRES_IN, _EXPIRING_SOON]


class Admin(TypedDict):
    """The admin listener."""

    address: str


class Failures(TypedDict):
    """Unhandled exceptions in requests and background tasks."""

    count: Annotated[int, "Since the node started"]
    last: Annotated[str, "Type of the last exception; the log has the details"]
    last_ago_s: float


class BrokenSite(TypedDict):
    """A site that needs a file, directory, certificate or name that is unusable on this node."""

    site: str
    is_down: Annotated[bool, "Whether it responds with 503, instead of using what it has loaded"]
    reason: Annotated[str, "The cause and the fix"]


class SiteFaultStats(TypedDict):
    """The number of broken sites."""

    down: Annotated[
        int, Gauge("sites_down", "Sites that respond with 503, because a dependency is unusable")
    ]


class Alert(TypedDict):
    """A problem that needs an operator's attention."""

    level: Literal["error", "warning", "notice"]
    text: str
    command: Annotated[str, "Command that shows details or fixes the problem"]
    page: Annotated[str, "Dashboard page with the details, such as `origins`; empty if none"]


class ControlPlane(TypedDict):
    """The backend that stores the cluster's shared state. Only etcd has the optional fields."""

    kind: Literal["raft", "etcd"]
    endpoint: NotRequired[str]
    error: NotRequired[str]
    following: NotRequired[
        Annotated[
            bool, Gauge("etcd_following", "1 while the node's etcd watch is receiving updates")
        ]
    ]
    writable: NotRequired[
        Annotated[
            bool,
            Gauge(
                "etcd_writable",
                "0 while etcd rejects the node's writes, for example because it is over its quota",
            ),
        ]
    ]
    revision: NotRequired[
        Annotated[int, Gauge("etcd_revision", "Last etcd revision that the node has applied")]
    ]
    log_bytes: NotRequired[
        Annotated[
            int,
            Gauge(
                "etcd_log_bytes",
                "Approximate size of the cluster's log in etcd since the last state snapshot",
            ),
        ]
    ]
    requests: NotRequired[Annotated[int, Counter("etcd_requests", "Requests sent to etcd")]]
    failures: NotRequired[
        Annotated[
            int,
            Counter(
                "etcd_failures",
                "etcd requests that got no response or reached an unavailable member",
            ),
        ]
    ]
    restores: NotRequired[
        Annotated[
            int, Counter("etcd_restores", "Times the node loaded the complete state from etcd")
        ]
    ]
    states_stored: NotRequired[
        Annotated[
            int, Counter("etcd_states_stored", "State snapshots that this node wrote to etcd")
        ]
    ]


class Crash(TypedDict):
    """A worker process that crashed or froze."""

    at_s: Annotated[float, "Unix time"]
    reason: str
    backtrace: Annotated[list[str], "Empty if the process could not write one, as after SIGKILL"]


class SupervisorState(TypedDict):
    """The crashes and restarts since `neurocache serve` was started."""

    pid: Annotated[int, "Process ID of the supervisor, which a restart does not change"]
    crashes: Annotated[int, Counter("crashes", "Worker processes that crashed or froze")]
    last_crash: Crash | None
    restart_error: Annotated[
        str | None,
        "Why the last restart failed; null if it did not",
        Gauge(
            "restart_failed",
            "1 if the last restart failed, so that the node runs the previous version",
            read=lambda state: state["restart_error"] is not None,
        ),
    ]
