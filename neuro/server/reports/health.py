"""The one definition of a healthy cluster: `list_problems` finds nothing.

`ctl health --cluster`, `ctl status`, the warnings of `/readyz`, the alerts, the dashboard and the
metric `neurocache_cluster_problems` all show this list. A single node is a cluster of one.

Readiness is a narrower question: whether one node should get traffic. An unready member is a
problem, but a problem does not make a node unready, or one fault would take all out of rotation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.telemetry.alerts import Problem
from neuro.util.units import format_age

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.server.reports.services import NodeServices
    from neuro.telemetry.alerts import Level
    from neuro.telemetry.schemas.member_health import MemberHealth, MemberState

_COMMAND: Final = "neurocache ctl status"
_STATES: Final[dict[MemberState, tuple[str, Level]]] = {
    "down": ("member_down", "error"),
    "no_origin": ("member_without_origin", "error"),
    "lagging": ("member_lagging", "warning"),
    "draining": ("member_draining", "warning"),
    "unknown": ("member_unknown", "warning"),
}
"""The code and the level of each state except `up`."""


def list_problems(services: NodeServices) -> list[Problem]:
    """Return why the cluster is not healthy, as far as this node knows. Reads only local memory."""
    problems: list[Problem] = []
    for member in services.monitors.members.list_members():
        problems += list_member_problems(member)
    if (store := services.cluster.store) is not None:
        for alarm in store.list_alarms():
            text = f"node {alarm.node} has raised the alarm `{alarm.kind}`"
            problems.append(Problem("store_alarm", "error", text, _COMMAND))
    for feature in services.features:
        problems += feature.find_problems()
    return problems


def list_member_problems(member: MemberHealth) -> Iterator[Problem]:
    """Yield the problems of one member."""
    node = member["node"]
    if member["state"] != "up":
        code, level = _STATES[member["state"]]
        yield Problem(code, level, describe_member(member), _COMMAND, node)
    if sites := member.get("down_sites"):
        text = f"sites down (503) on node {node}: {', '.join(sites)}"
        yield Problem("site_down", "error", f"{text}; its status has the fix", _COMMAND, node)


def describe_member(member: MemberHealth) -> str:
    """Describe the state of a member in one sentence, given its row in the status document."""
    name, state = f"node {member['node']}", member["state"]
    if state == "no_origin":
        return f"{name} cannot reach the origin {', '.join(member['unreachable_origins'])}"
    if state == "unknown":
        return f"the state of {name} is unknown: this node has no current information about it"
    if state == "lagging":
        return f"{name} is lagging: {', '.join(member['reasons'])}"
    if state == "down" and member["last_seen_s"] is not None:
        return f"{name} is down: last seen {format_age(member['last_seen_s'])} ago"
    return f"{name} is {state}"
