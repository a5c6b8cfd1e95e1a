"""Admin commands for the cluster configuration: push, roll back, diff and show.

Any node accepts a command. A command returns once the revision is in the log; the revision history
shows the rollout's progress.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import Counter
from dataclasses import replace
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from neuro.config import site_edits
from neuro.config.diff import diff_revisions
from neuro.config.file_import import FileState
from neuro.config.revision import (
    FILES_BYTES_MAX,
    Revision,
    complete_files,
    find_referenced_files,
    make_config_error,
    read_referenced,
    read_saved_revision,
)
from neuro.errors import ConfigError, NeuroCacheError, RevisionRejected
from neuro.features.rollout import state_machine
from neuro.features.rollout.reconciler import Reconciler, ReconcilerDependencies
from neuro.features.rollout.revision_store import check_secrets, pack_revision
from neuro.features.rollout.state_machine import Entry, State
from neuro.util.deadlines import scale_deadline
from neuro.util.service import run_tasks
from neuro.util.tasks import wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping

    from neuro.features.rollout.status import (
        Difference,
        Pushed,
        RevisionRow,
        Revisions,
        RevisionState,
        RevisionText,
    )

START_WAIT_S: Final = scale_deadline(3.0)
"""How long startup waits for the current revision. Enough for a reachable cluster, so that the node
does not serve an outdated configuration.
"""
CURRENT_WAIT_S: Final = scale_deadline(5.0)
EDIT_WAIT_S: Final = 300.0
"""How long a site edit waits for other rollouts. The timeouts of clients must be longer."""
_log = logging.getLogger("neuro.server")


@contextlib.asynccontextmanager
async def run_reconciler(
    parts: ReconcilerDependencies, *, is_first_worker: bool
) -> AsyncIterator[RevisionCommands]:
    """Keep this node on the cluster's active configuration while the context is open.

    Runs a `Reconciler` in the background, and yields the object that executes admin commands such
    as push and rollback. On entry, waits up to `START_WAIT_S` for the node to apply the active
    revision, if that may differ from the one that it has loaded.
    """
    commands = RevisionCommands(parts)
    if commands.reconciler.revision_store.read()[1].stable:  # For example, from a restored backup.
        await parts.reloader.set_revision_missing(is_missing=True)
    async with commands.reconciler.reports, run_tasks(commands.reconciler.run):
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_WAIT_S):
                await _wait_for_start(parts, commands.reconciler, is_first_worker=is_first_worker)
        yield commands


async def _wait_for_start(
    parts: ReconcilerDependencies, reconciler: Reconciler, *, is_first_worker: bool
) -> None:
    loaded = parts.reloader.loaded
    saved = await asyncio.to_thread(read_saved_revision, loaded.config.node.data_dir)
    # The previous worker may have applied a revision while this one was loading.
    is_outdated = saved is not None and (
        loaded.shared is None or loaded.shared.number != saved.number
    )
    # A member with a replaced disk looks like the first node of a new cluster.
    may_have_revision = saved is not None or not reconciler.importer.record.has_peers
    may_be_behind = is_first_worker and parts.has_peers() and may_have_revision
    if is_outdated or may_be_behind or loaded.config.lacks_revision:
        await reconciler.is_current.wait()
    elif not parts.has_peers() and (
        loaded.file_state is FileState.AHEAD if saved else loaded.own.digest
    ):
        await reconciler.importer.is_settled.wait()


class RevisionCommands:
    """Admin commands on configuration revisions.

    Each can raise `RevisionRejected`, or `ConfigError` for an invalid configuration. `by` names the
    caller in the audit log.
    """

    def __init__(self, parts: ReconcilerDependencies) -> None:
        self._parts = parts
        self.reconciler = Reconciler(parts)
        self._revision_store = self.reconciler.revision_store
        self._node = parts.reloader.loaded.config.node.id
        self._edit_lock = asyncio.Lock()

    async def describe(self) -> Revisions:
        """Return the rollout state, the revision history and each node's active revision."""
        live = await self.reconciler.reports.collect()
        state = self._revision_store.read()[1]
        last = state.entries[-1].number if state.entries else 0
        reports = {node: report for node, report in live.items() if report.candidate == last}
        canary_report = reports.get(state.canary_node)
        return {
            "stable": state.stable,
            "next": state.next,
            "step": state.step,
            "canary_node": state.canary_node,
            "canary_elapsed_s": canary_report.canary_elapsed_s if canary_report else 0,
            "revisions": [_describe_entry(entry, state) for entry in reversed(state.entries)],
            "nodes": [
                {"node": node, "revision": report.revision, "error": report.apply_error}
                for node, report in sorted(live.items())
            ],
            "unmanaged_nodes": sorted(
                {node.id for node in self._parts.plane.nodes()} - live.keys()
            ),
            "down_nodes": sorted(
                {*self._parts.plane.cache_nodes} - {*live, *self._parts.plane.list_leases()}
            ),
            "replay": summarize_replay(row for report in reports.values() for row in report.replay)
            + [line for report in reports.values() for line in report.overrides],
        }

    async def show(self, number: int) -> RevisionText:
        """Return the TOML text and bundled file names of revision `number` (0: the active one)."""
        state = self._revision_store.read()[1]
        revision = await (self._read(state, number) if number else self._read_active(state))
        files = sorted(revision.files)
        return {"number": number or state.stable, "text": revision.text, "files": files}

    async def compare(self, old: int, new: int) -> Difference:
        """Return the diff between the configuration revisions with the numbers `old` and `new`.

        If `new` is 0, the active revision is used. If `old` is 0, the revision before `new` is
        used.
        """
        state = self._revision_store.read()[1]
        new = new or state.stable
        old = old or self._find(state, new).before
        one, other = await self._read(state, old), await self._read(state, new)
        lines = await asyncio.to_thread(diff_revisions, one, other)
        return {"old": old, "new": new, "lines": lines}

    async def push(
        self,
        text: str | Callable[[str], str],
        files: Mapping[str, bytes],
        *,
        name: str,
        base: int | None,
        note: str,
        canary_s: int | None,
        is_dry_run: bool,
        by: str,
    ) -> Pushed:
        """Validate a new cluster configuration, and start rolling it out.

        Args:
            text: The configuration, or a function that derives it from the active one in a thread.
            name: File name of `text` in error messages.
            base: The revision that must still be active; None for any.
            canary_s: Duration of the canary phase; None for the default.

        Returns:
            The new revision's `number`, its diff `lines`, and in `replay` its effect on recent
            requests. `number` is 0 if nothing is rolled out, because the request is a dry run or
            the configuration is unchanged.
        """
        version, state = await self._read_current()
        if not (state.stable or state.next) and self._parts.reloader.loaded.own.digest:
            await self.reconciler.importer.settle()  # The sites of the file come first.
            version, state = self._revision_store.read()
        base = state.stable if base is None else base
        is_edit = not isinstance(text, str)
        if (state.next and not (is_edit and is_dry_run)) or base != state.stable:
            raise await self._explain_conflict(state, base)
        stable = await self._read_active(state)
        if not isinstance(text, str):
            text = await asyncio.to_thread(text, stable.text)
        is_alone = self._parts.reloader.loaded.is_single_node and not self._parts.has_peers()
        revision = await asyncio.to_thread(self._complete, text, files, stable, is_alone=is_alone)
        entry, packed = await self._pack(revision, state if is_edit else None)
        canary_s = state_machine.CANARY_S if canary_s is None else canary_s
        result = await self.reconciler.check(revision, name, probes_origins=canary_s > 0)
        lines = await asyncio.to_thread(diff_revisions, stable, revision)
        response: Pushed = {
            "number": 0,
            "lines": lines,
            "replay": [*summarize_replay(result.changes), *result.overrides],
        }
        if is_dry_run or (state.stable and revision == stable):
            return response
        entry = replace(entry, note=note, canary_s=canary_s, before=state.stable)
        number = await self._begin(version, state, entry, packed)
        _log.warning("revision pushed", extra={"by": by, "revision": number})
        return response | {"number": number}

    async def edit_site(
        self,
        site: str | None,
        base: int | None,
        push: Callable[[int], Awaitable[Pushed]],
        *,
        is_dry_run: bool,
    ) -> Pushed:
        """Submit an edit after the rollouts in progress, unless one changes the same site.

        Args:
            site: The site that must be as in revision `base`. Without either, nothing conflicts.
            push: Applies the edit with `push` to the revision with the given number.
        """
        store, loop = self._revision_store, asyncio.get_running_loop()
        deadline_s = loop.time() + EDIT_WAIT_S
        check = await self._make_conflict_check((await self._read_current())[1], site, base)
        await check(store.read()[1])
        async with contextlib.nullcontext() if is_dry_run else self._edit_lock:
            while True:
                if not is_dry_run:
                    await wait_until(self._is_rollout_over, deadline_s - loop.time())
                version, state = await self._read_current()
                await check(state)
                try:
                    return await push(state.stable)
                except RevisionRejected as error:
                    has_lost_race = bool(state.next) or store.read()[0] != version
                    is_conflict = error.status == HTTPStatus.CONFLICT
                    if not (is_conflict and has_lost_race and loop.time() < deadline_s):
                        raise

    async def abort(self, number: int, *, by: str) -> Pushed:
        """Abort the rollout of revision `number`, which must still be in progress."""
        version, state = await self._read_current()
        while number and state.next == number:
            if await self._swap(version, state_machine.end(state, "stopped by an operator")):
                _log.warning("rollout stopped", extra={"by": by, "revision": number})
                return {"number": number, "lines": [], "replay": []}
            version, state = self._revision_store.read()
        text = f"revision {number} is no longer rolling out: see `neurocache ctl config history`"
        raise RevisionRejected(text)

    async def roll_back(self, number: int, *, keeps_cache: bool, by: str) -> Pushed:
        """Restore configuration revision `number` (0: the previous one), without a canary phase.

        Unless `keeps_cache` is set, the cached objects of the sites that change are purged.
        """
        version, state = await self._read_current()
        if state.next:
            raise await self._explain_conflict(state, state.stable)
        number = number or self._find(state, state.stable).before
        if number in (0, state.stable):
            raise RevisionRejected(
                f"cannot roll back from revision {state.stable}: no other revision to return to"
            )
        old = self._find(state, number)
        if not old.was_active:
            raise RevisionRejected(
                f"cannot roll back to revision {number} because it was never active: push it "
                "instead"
            )
        stable, revision = await self._read(state, state.stable), await self._read(state, number)
        entry, packed = await pack_revision(revision, self._node)
        entry = replace(entry, note=f"rollback to {number}", before=old.before)
        made = await self._begin(
            version, state, replace(entry, purges_cache=not keeps_cache), packed
        )
        _log.warning("rollback started", extra={"by": by, "revision": made, "to": number})
        lines = await asyncio.to_thread(diff_revisions, stable, revision)
        return {"number": made, "lines": lines, "replay": []}

    # ------------------------------------------------------------- helpers

    def _is_rollout_over(self) -> bool:
        state = self._revision_store.read()[1]
        return not state.next and self.reconciler.has_processed(state.stable)

    async def _make_conflict_check(
        self, first: State, site: str | None, base: int | None
    ) -> Callable[[State], Awaitable[None]]:
        """Return a function that raises if the active or the next revision has changed `site`."""
        # The base is loaded now, because it may leave the history while the edit waits.
        old = await self._read(first, base) if site and base and first.find(base) else Revision("")

        async def check(state: State) -> None:
            if site is None or base is None:
                return
            for number in {state.stable, state.next} - {0, base}:
                new = await self._read(state, number)
                if await asyncio.to_thread(site_edits.is_site_changed, old, new, site):
                    raise await self._explain_conflict(state, base)

        return check

    def _complete(
        self, text: str, files: Mapping[str, bytes], stable: Revision, *, is_alone: bool
    ) -> Revision:
        """Build the revision of a push. As in an import, a single node omits its own secrets."""
        own = self._parts.reloader.loaded.own
        permitted, is_secret = own.find_permitted_files(text), find_referenced_files(text)
        optional = {*permitted, *find_referenced_files(stable.text)}
        kept = dict(complete_files(text, files, stable, optional).files)
        for name in filter(is_secret.get, permitted if is_alone and kept else ()):
            try:
                local = read_referenced(name, own.directory, FILES_BYTES_MAX)
            except ConfigError:
                continue  # This is a fault of the site that needs the file.
            if local.items() <= kept.items():  # Validation reports a copy that differs.
                for path in local:
                    del kept[path]
        return Revision(text, kept)

    def _read_saved(self) -> Revision:
        data_dir = self._parts.reloader.loaded.config.node.data_dir
        if (saved := read_saved_revision(data_dir)) is None:
            raise make_config_error("cannot read the saved revision")
        return Revision.from_bytes(saved.packed)

    async def _pack(self, revision: Revision, edited: State | None = None) -> tuple[Entry, bytes]:
        """Serialize a revision, which may be an edit of the active revision of `edited`."""
        await check_secrets(revision, self._parts.reloader.loaded.config)
        if edited is None:
            return await pack_revision(revision, self._node)
        return await self._revision_store.pack_edit(
            revision, self._node, edited.find(edited.stable)
        )

    async def _begin(self, version: int, state: State, entry: Entry, packed: bytes) -> int:
        try:
            number = await self._revision_store.begin(version, state, entry, packed)
        except ConfigError:
            raise
        except NeuroCacheError as error:
            raise _make_unconfirmed_error(error) from error
        if not number:
            raise await self._explain_conflict(self._revision_store.read()[1], state.stable)
        return number

    async def _swap(self, version: int, state: State) -> bool:
        try:
            return await self._revision_store.swap(version, state)
        except NeuroCacheError as error:
            raise _make_unconfirmed_error(error) from error

    async def _read_current(self) -> tuple[int, State]:
        """Return the version and rollout state, including every acknowledged command."""
        try:
            async with asyncio.timeout(CURRENT_WAIT_S):
                await self._parts.plane.system.wait_current()
        except TimeoutError:
            text = "the cluster has no quorum: nothing was changed, and all nodes keep serving"
            raise RevisionRejected(text, status=503) from None
        return self._revision_store.read()

    async def _explain_conflict(self, state: State, base: int) -> RevisionRejected:
        newest = state.next or (state.entries[-1].number if base == state.stable else state.stable)
        text = f"conflict: revision {newest} was pushed first"
        if state.next:
            text += (
                " and is still rolling out: wait, or stop it with `neurocache ctl config rollback`"
            )
        else:
            text += ": merge its changes into yours (`neurocache ctl config get`) and push again"
        with contextlib.suppress(RevisionRejected):
            old, new = await self._read(state, base), await self._read(state, newest)
            lines = await asyncio.to_thread(diff_revisions, old, new)
            text = "\n".join([text, f"its changes compared with revision {base}:", *lines])
        return RevisionRejected(text)

    def _find(self, state: State, number: int) -> Entry:
        if (entry := state.find(number)) is None:
            text = f"revision {number} not found: see `neurocache ctl config history`"
            raise RevisionRejected(text, status=404)
        return entry

    async def _read_active(self, state: State) -> Revision:
        """Load the active revision, which is this node's saved copy if the log has been lost."""
        if not state.stable:
            with contextlib.suppress(ConfigError):
                return await asyncio.to_thread(self._read_saved)
        return await self._read(state, state.stable)

    async def _read(self, state: State, number: int) -> Revision:
        """Load a revision. Number 0 is the empty revision that precedes the first."""
        if not number:
            return Revision("")
        entry = self._find(state, number)
        packed = await self._revision_store.wait_for_packed(entry, CURRENT_WAIT_S)
        if packed is None:
            raise RevisionRejected(f"revision {number} has not been fully replicated", status=404)
        return await self._revision_store.decode(entry, packed)


def _make_unconfirmed_error(error: NeuroCacheError) -> RevisionRejected:
    text = (
        f"a quorum did not confirm the change ({error.message}): check `neurocache ctl config "
        "history` for the result"
    )
    return RevisionRejected(text, status=503)


def _describe_entry(entry: Entry, state: State) -> RevisionRow:
    current: dict[int, RevisionState] = {state.stable: "active", state.next: "rolling_out"}
    status: RevisionState = "superseded" if entry.was_active else "aborted"
    return {
        "number": entry.number,
        "state": current.get(entry.number, status),
        "at": entry.at_s,
        "node": entry.node,
        "note": entry.note,
        "canary_s": entry.canary_s,
        "decision": entry.decision,
    }


def summarize_replay(rows: Iterable[tuple[str, str, int, int, str]]) -> list[str]:
    """Describe how a new configuration would affect recent requests, one sentence per effect.

    Args:
        rows: The results of `dry_run.replay` from one or more nodes. Their counts are added up.
    """
    totals, counts = Counter[str](), Counter[tuple[str, str]]()
    examples = {}
    for kind, text, count, total, example in rows:
        if text:
            counts[kind, text] += count
            examples[kind, text] = f", for example {example}" if example else ""
        else:
            totals[kind] += total
    sentences = [
        f"{count} of {totals[kind]} {kind} {text}{examples[kind, text]}"
        for (kind, text), count in counts.most_common()
    ]
    if totals and not sentences:
        return [f"none of the last {totals.total()} requests would be handled differently"]
    return sentences
