"""Schema for the background checks of one URL, which `ctl explain` shows."""

from __future__ import annotations

from typing import Annotated, TypedDict


class PageCheck(TypedDict):
    """The background checks of one URL, as the watcher of the node's region knows them."""

    watcher: Annotated[int, "The node that watches the site"]
    is_checked: Annotated[bool, "False if the URL is not listed, and has had at most one client"]
    checked_at: Annotated[float | None, "Unix time of the last check"]
    due_at: Annotated[float | None, "Unix time of the next check, unless a change comes first"]
    problem: Annotated[str, "Why the last check has stored nothing; otherwise empty"]
