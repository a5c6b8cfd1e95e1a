"""Fixtures that run a node and its admin server in the test's process."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.support.admin_node import TOKENS, Admin, run_admin


@pytest.fixture
async def admin(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Admin]:
    """Run a node.

    For other tokens, use `@pytest.mark.parametrize("admin", [Tokens(...)], indirect=True)`.
    """
    async with run_admin(tmp_path, tokens=getattr(request, "param", TOKENS)) as admin:
        yield admin
