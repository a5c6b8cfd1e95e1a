"""The httpx client for tests that connect to a node on this host."""

from __future__ import annotations

from typing import Any

import httpx

from tests.support.waiting import DEADLINE_S


def make_http_client(**options: Any) -> httpx.AsyncClient:
    """Return a client that ignores proxies, and does not spend time on loading CA certificates.

    The default timeout of 5 s is too short: the first request to an admin API imports its modules.
    """
    return httpx.AsyncClient(trust_env=False, verify=False, timeout=DEADLINE_S, **options)
