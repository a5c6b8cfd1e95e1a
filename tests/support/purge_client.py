"""Sends purge requests to a real node."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from tests.support.node_process import ServedNode

TOKEN = "a-token-for-purges-only"


def curl(url: str, *more: str) -> tuple[int, str, str]:
    """Run curl and return status, Cache-Status and body."""
    command = ["curl", "-sS", "-m", "60", "-w", "\n%{http_code}\n%header{cache-status}", url, *more]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    body, status, said = done.stdout.rsplit("\n", 2)
    return int(status), said, body


def purge(node: ServedNode, token: str = TOKEN, **document: Any) -> tuple[int, dict[str, Any]]:
    """Send a purge request to the admin API."""
    url = f"http://{node.admin}/api/v1/purge"
    headers = ("-H", f"Authorization: Bearer {token}", "--data-binary", json.dumps(document))
    status, _, body = curl(url, *headers)
    return status, json.loads(body)
