"""Reads a node's caching advice, and follows it as the dashboard does."""

from __future__ import annotations

import json
import time
from typing import Any

from tests.support.node_process import ServedNode, request, wait_until


def read_advice(node: ServedNode, site: str = "") -> list[Any]:
    """Return the current advice, to which all members must have contributed."""
    found: dict[str, Any] = {}

    def is_complete() -> bool:
        found.update(node.get_private_json(f"/api/v1/advice?site={site}"))
        return not found["gaps"]

    wait_until(is_complete, "the samples of all members")
    return list(found["advice"])


def wait_for_advice(node: ServedNode, text: str, site: str = "") -> Any:
    """Return the first finding that contains `text` in any of its fields."""
    seen: list[Any] = []

    def is_given() -> bool:
        seen[:] = read_advice(node, site)
        return text in str(seen)

    try:
        wait_until(is_given, f"advice with {text}")
    finally:
        print(json.dumps(seen))
    return next(each for each in seen if text in str(each))


def draft_site(node: ServedNode, site: str, fix: dict[str, Any]) -> Any:
    """Return the active revision, and the site's table with a rule added."""
    return _post(node, "advice/site", site=site, rule=fix["rule"], values=fix["values"])


def follow(node: ServedNode, site: str, fix: dict[str, Any]) -> None:
    """Confirm a rule, and wait until all nodes run it."""
    draft = draft_site(node, site, fix)
    edit = {"base": draft["revision"], "name": site, "site": draft["site"], "canary_s": 0}
    _wait_for_revision(node, _post(node, "config/site", **edit)["number"] or draft["revision"])
    # A copy from the second of the change is a hit at first, and is outdated in the next second.
    second = int(time.time())
    wait_until(lambda: time.time() > second + 1, "the next second")


def roll_back(node: ServedNode) -> None:
    """Undo the last rule, and wait until all nodes have done so."""
    _wait_for_revision(node, _post(node, "config/rollback")["number"])


def _wait_for_revision(node: ServedNode, number: int) -> None:
    def is_active() -> bool:
        history = node.get_private_json("/api/v1/config/history")
        running = {history["stable"], *(each["revision"] for each in history["nodes"])}
        return running == {number} and not history["unmanaged_nodes"]

    wait_until(is_active, f"revision {number}")


def _post(node: ServedNode, path: str, **fields: object) -> Any:
    token = (node.log_file.parent / "data/token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}"}
    body = json.dumps(fields).encode()
    status, _, reply = request(node.admin, "POST", f"/api/v1/{path}", body, headers)
    assert status == 200, reply
    return json.loads(reply)
