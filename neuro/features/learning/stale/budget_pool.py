"""Shares the limit on outdated responses between the nodes of a cluster.

Each stale response takes a token, and each node has a bucket of them. Requests refill the bucket of
the node that serves them, but the node that fetches a key from the origin spends the tokens. Each
node therefore reads the *balances* (token counts) of its peers, and decides with their sum. It
spends only tokens that it holds. If it has none, it takes some from a peer, which deducts them
before it responds. A lost message thus loses tokens, and no failure can create any. Consensus is
not used.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Annotated, Any, Final

from neuro.cluster.coordination.call_codec import Require
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.features.learning.stale.budget import Balance
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, cancel_tasks
from neuro.util.tasks import keep_running, sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Coroutine

    from neuro.cluster.coordination.member_calls import Reply, Request
    from neuro.edge.peers.service import PeerService
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.features.learning.stale.budget import StalenessBudget

POLL_S: Final = 1.0
POLLS_PER_S_MAX: Final = 4
"""How often per second a node may query any peer for its tokens for stale responses. In a large
cluster, each peer is therefore polled less often.
"""
BALANCES_PER_S_MAX: Final = 500
"""How many token counts per second a node may read from its peers. Each site or path rule that
serves stale has one, so with thousands of them, the node polls less often.
"""
IDLE_ROUNDS_MAX: Final = 30
"""While no node's tokens for stale responses change, this many rounds of polling the peers for them
are skipped.
"""
TRANSFER_WAIT_S: Final = 0.05
"""How long a request for an expired object waits while the node gets tokens for stale responses
from a peer. Tokens that arrive later, as from a distant peer, serve later requests.
"""
RESPONSE_TIMEOUT_S: Final = scale_deadline(2.0)

_Balance = Annotated[
    Balance, Require(lambda each: min(each) >= 0, "a balance that is not negative")
]
READ_BALANCES: Final[Procedure[bool, dict[str, Balance]]] = Procedure(
    "read-balances", bool, dict[str, _Balance]
)
"""The remote call that returns a peer's tokens for stale responses, by the name of the budget.

The argument says whether the caller's own tokens have changed, so that the peer polls it soon.
"""
WITHDRAW_TOKENS: Final[Procedure[str, Balance | None]] = Procedure(
    "withdraw-tokens", str, _Balance | None
)
"""The remote call that takes tokens for stale responses from the named budget of a peer.

It returns the granted and the remaining tokens, or None if the peer has no such budget.
"""


class BudgetPool(Service):
    """Exchanges tokens for stale responses with the other nodes, so that the limit on outdated
    responses applies to the cluster as a whole. Without peers, it does nothing.
    """

    def __init__(
        self, cpu: CpuBudget, get_now_s: Callable[[], float], peers: PeerService | None
    ) -> None:
        self.budgets: dict[str, StalenessBudget] = {}
        """This node's active limits on outdated responses, by a name that is equal on all nodes
        with the same site and path rule.
        """
        self._cpu = cpu
        self._get_now_s = get_now_s
        self._peers = peers
        self._idle_rounds_left = 0
        self._transfers: dict[str, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def _lifespan(self) -> AsyncIterator[None]:
        """While the service runs, poll the peers for their tokens for stale responses, and respond
        to their polls and their requests for tokens.
        """
        with contextlib.ExitStack() as stack:
            if self._peers is not None:
                stack.enter_context(self._peers.calls.offer(READ_BALANCES, self._read_balances))
                stack.enter_context(self._peers.calls.offer(WITHDRAW_TOKENS, self._withdraw))
                self._tasks.add(keep_running(self._run, "staleness budgets of peers"))
            yield
        self._peers = None
        await cancel_tasks(*self._tasks)

    def request_tokens(self, budget: StalenessBudget, on_done: Callable[[], None]) -> None:
        """Request tokens for stale responses from the peers, because this node has run out.

        Calls `on_done` once the transfer has ended, or after `TRANSFER_WAIT_S` at the latest.
        """
        name = budget.name
        if (transfer := self._transfers.get(name)) is None:
            transfer = self._spawn(self._transfer(budget))
            self._transfers[name] = transfer
            transfer.add_done_callback(lambda _: self._transfers.pop(name))

        async def wait() -> None:
            await asyncio.wait([transfer], timeout=TRANSFER_WAIT_S)
            on_done()

        self._spawn(wait())

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _run(self) -> None:
        """Keep the peers' token counts for stale responses up to date.

        The peers are polled whenever this node's tokens or the set of peers have changed, and
        otherwise rarely.
        """
        had_peers = False
        last_state = None
        while (peers := self._peers) is not None:
            nodes = peers.list_peers() if self.budgets else {}
            self._idle_rounds_left -= 1
            if nodes or had_peers:
                state = (self._summarize_budgets(), nodes)
                if state != last_state:
                    await self._poll_all(nodes, has_changed=True)
                elif self._idle_rounds_left < 0:
                    await self._poll_all(nodes, has_changed=False)
                last_state = state
            had_peers = bool(nodes)
            per_peer_s = max(1 / POLLS_PER_S_MAX, len(self.budgets) / BALANCES_PER_S_MAX)
            await sleep_until_tick(max(POLL_S, len(nodes) * per_peer_s))

    def _summarize_budgets(self) -> list[tuple[str, float, float]]:
        return [
            (budget.name, budget.tally.requests, budget.get_balance().level)
            for budget in self.budgets.values()
        ]

    async def _poll_all(self, nodes: Collection[int], *, has_changed: bool) -> None:
        self._idle_rounds_left = IDLE_ROUNDS_MAX
        for budget in self.budgets.values():
            budget.record_requests(0, self._get_now_s())  # An idle node's income decays.
            for node in budget.peer_balances.keys() - nodes:
                budget.set_peer_balance(node, None)
        await asyncio.gather(*(self._poll(node, has_changed) for node in nodes))

    async def _poll(self, node: int, has_changed: bool) -> None:
        balances = await self._call(node, READ_BALANCES, has_changed) or {}
        if not balances:
            self._idle_rounds_left = 0
        with self._cpu:
            for name, budget in self.budgets.items():
                budget.set_peer_balance(node, balances.get(name))

    async def _transfer(self, budget: StalenessBudget) -> None:
        """Take tokens from the peers, starting with the one that has most, until this node has the
        one token that a stale response needs.
        """
        self._idle_rounds_left = 0
        name = budget.name
        by_level = sorted(budget.peer_balances.items(), key=lambda each: -each[1].level)
        for node, known in by_level:
            if budget.can_pay or not known.level:
                return
            balance = await self._call(node, WITHDRAW_TOKENS, name)
            if budget.name != name:  # A reload has changed the limit.
                return
            budget.set_peer_balance(node, balance)
            budget.deposit(balance.granted if balance else 0)

    async def _call(
        self, node: int, procedure: Procedure[Request, Reply], request: Request
    ) -> Reply | None:
        """Make a remote call to a peer, and return its reply, or None after a failure or
        timeout.
        """
        if (peers := self._peers) is None:
            return None
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                return await peers.calls.call(node, procedure, request)
        except CallFailed, TimeoutError:
            return None

    async def _read_balances(self, has_changed: bool) -> dict[str, Balance]:
        if has_changed:
            self._idle_rounds_left = 0
        with self._cpu:
            return {name: budget.get_balance() for name, budget in self.budgets.items()}

    async def _withdraw(self, name: str) -> Balance | None:
        with self._cpu:
            return self.budgets[name].withdraw() if name in self.budgets else None
