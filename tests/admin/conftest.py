"""Fixtures that run an admin server in front of a fake node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import httpx
import pytest
import pytest_asyncio

from neuro.admin.server import AdminServer
from neuro.errors import ClusterChangeRejected
from neuro.http.bearer_auth import Tokens
from neuro.learning.agent import Agent
from neuro.proxy.explain_query_parser import parse_explain_query
from neuro.tuning.core.knobs import Knobs
from neuro.units import Address

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

TOKEN = "the-nodes-token"
TOKENS = Tokens(own=TOKEN)
LAST_NODE = 1


class FakeView:
    """Fake node whose state the test controls."""

    def __init__(self) -> None:
        self.reasons: list[str] = []
        self.warnings: list[str] = []
        self.reloads: list[tuple[str, bool]] = []
        self.faults: list[str] = []
        self.store_reasons: list[str] | None = None
        self.models = None
        self.revisions = None
        self.knobs = Knobs(0)

    def get_unready_reasons(self) -> list[str]:
        return self.reasons

    def describe_overload(self) -> dict[str, Any]:
        return {"returning": 0, "origins": []}

    def get_warnings(self) -> list[str]:
        return self.warnings

    def get_store_unready_reasons(self) -> list[str] | None:
        return self.store_reasons

    def describe(self) -> dict[str, Any]:
        return {"id": "1"}

    def render_metrics(self) -> bytes:
        return b"x_total 1\n"

    def describe_slab_pages(self, first: int, count: int) -> dict[str, Any]:
        return {"first": first, "count": count}

    def describe_config(self) -> dict[str, str]:
        return {"node.id": "1"}

    async def purge(self, document: Any, *, by: str) -> dict[str, Any]:
        return {"document": document, "by": by}

    def follow_log(self, filters: object, node: int) -> None:
        return None

    async def explain(self, document: Any) -> dict[str, Any]:
        return {"asked": parse_explain_query(document).target.decode()}

    def describe_policy(self) -> dict[str, Any]:
        return self.knobs.describe()

    def change_policy(self, document: Any, *, by: str) -> dict[str, Any]:
        self.knobs.change(document["set"], [], 0)
        return {"by": by, **self.knobs.describe()}

    async def install_weights(self, data: bytes, *, by: str) -> dict[str, Any]:
        await Agent(None).install(data)
        return {"by": by}

    def describe_prediction(self) -> dict[str, Any]:
        return {"enabled": False}

    async def predict_next(self, document: Any) -> dict[str, Any] | None:
        return {"url": parse_explain_query(document).target.decode(), "successors": []}

    async def forget_client(self, address: str) -> dict[str, Any] | None:
        return {"client": address}

    async def forget_urls(self, prefix: str) -> dict[str, Any] | None:
        return {"forgotten": len(prefix)} if self.store_reasons is not None else None

    async def describe_patterns(self, count: int, skip: int) -> dict[str, Any] | None:
        return {"sessions": [count]} if self.store_reasons is not None else None

    def describe_live(self) -> dict[str, Any]:
        return {"now": 1}

    def describe_history(self) -> dict[str, Any]:
        return {"columns": []}

    def describe_top(self, count: int, site: str) -> dict[str, Any]:
        return {"urls": [count]}

    def describe_site(self, name: str) -> None:
        return None

    def is_host_of(self, site: str, authority: str) -> bool:
        return False

    async def describe_analytics(self, span: str, site: str, node: int) -> dict[str, Any]:
        return {"span": span}

    def describe_settings(self) -> dict[str, Any]:
        return {"settings": []}

    async def search_objects(self, text: str, site: str) -> dict[str, Any]:
        return {"asked": text}

    async def transfer_leadership(self, node: int, *, by: str) -> dict[str, Any]:
        return {"leader": node}

    def follow_cluster_log(self, filters: object) -> None:
        return None

    def list_sites(self, count: int) -> dict[str, Any]:
        return {"sites": []}

    async def create_join_token(self, *, by: str) -> dict[str, Any]:
        raise ClusterChangeRejected("no managed CA", reason="invalid_request")

    async def measure_round_trips(self) -> dict[str, Any]:
        return {"members": []}

    async def forget_member(self, node: int, *, by: str) -> dict[str, Any]:
        return {"nodes": []}

    async def remove_member(self, node: int, *, by: str) -> dict[str, Any]:
        if node == LAST_NODE:
            raise ClusterChangeRejected("the cluster would stop", reason="invalid_change")
        raise ClusterChangeRejected(
            "not applied in time", reason="outcome_unknown", is_certain=False
        )

    async def drain(self, *, is_drained: bool, by: str) -> dict[str, Any]:
        self.reasons = ["drained"] if is_drained else []
        return {"ready": not is_drained, "reasons": self.reasons}

    async def restart(self, *, by: str) -> int:
        return 4242

    async def reload(self, *, by: str, is_dry_run: bool) -> dict[str, Any]:
        self.reloads.append((by, is_dry_run))
        return {"errors": self.faults}


class Admin:
    """A running admin server and its fake node."""

    def __init__(self, tokens: Tokens = TOKENS, names: tuple[str, ...] = ()) -> None:
        self.view = FakeView()
        self.server = AdminServer(self.view, tokens, lambda: names)
        self.url = ""

    async def get(self, path: str, **headers: str) -> httpx.Response:
        async with httpx.AsyncClient(trust_env=False) as client:
            return await client.get(self.url + path, headers=headers)


@pytest_asyncio.fixture
async def admin(request: pytest.FixtureRequest) -> AsyncIterator[Admin]:
    """Run an admin server.

    For other tokens, use `@pytest.mark.parametrize("admin", [Tokens(...)], indirect=True)`.
    """
    admin = Admin(getattr(request, "param", TOKENS))
    address = admin.server.bind(Address("127.0.0.1", 0))
    admin.url = f"http://{address}"
    await admin.server.start()
    yield admin
    await admin.server.stop()
