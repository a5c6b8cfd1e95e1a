"""Schemas of dashboard logins."""

from __future__ import annotations

from typing import Annotated, TypedDict


class Code(TypedDict):
    """A single-use login code for the dashboard."""

    code: str
    valid_s: Annotated[float, "Time until the code expires"]
    read_only: bool
    is_stored: Annotated[
        bool,
        "False if the cluster has no quorum or the disk cannot be written. The code and its "
        "session then work only on this node, until it restarts",
    ]
    public_url: Annotated[str | None, "URL of the first site with the origin `dashboard`"]


class Opened(TypedDict):
    """A new session."""

    proof: Annotated[str, "Value to send in `X-NeuroCache-Action` together with the session cookie"]


class Ended(TypedDict):
    """The confirmation of a logout or a revocation."""

    ended: Annotated[bool, "Always true"]


class Session(TypedDict):
    """The permissions of the caller."""

    can_read: Annotated[bool, "May read URLs, client addresses and settings"]
    can_purge: Annotated[bool, "Has a session that may purge"]
    can_operate: Annotated[
        bool, "Has a session that may change the cluster, its configuration and its models"
    ]
    is_logged_in: Annotated[bool, "Whether the caller has a session"]
