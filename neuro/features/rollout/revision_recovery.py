"""Writes a node's saved revision back to a log that was restored or replaced.

Revisions are ordered by `Entry.changed_ms`, which does not depend on the log. A node whose saved
revision is newer than the active one keeps running it, and makes it the active one. The newest
revision therefore wins in whichever order the nodes start. If the cluster has had a later change
since the loss, the saved revision is only added to the history.

An active revision that was made in another log is never replaced, because only an operator carries
one over, with a backup or with `force-new`.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.config.revision import Revision
from neuro.errors import ConfigError
from neuro.features.rollout import state_machine
from neuro.features.rollout.revision_store import check_secrets, pack_revision

if TYPE_CHECKING:
    from neuro.cluster.coordination.rewind_alert import RewindAlert
    from neuro.config.revision import SavedRevision
    from neuro.features.rollout.node_interfaces import ConfigReloader
    from neuro.features.rollout.revision_store import RevisionStore
    from neuro.features.rollout.state_machine import Entry, State

_SUPERSEDED: Final = "the log had lost this revision, and a later one is active"
_INTERRUPTED: Final = "a node has a newer revision, which the log had lost"
_log = logging.getLogger("neuro.server")


class RevisionRecovery:
    """Compares one node's saved revision with the cluster's state. Only the reconciler calls it."""

    def __init__(self, store: RevisionStore, reloader: ConfigReloader, alert: RewindAlert) -> None:
        self._store = store
        self._reloader = reloader
        self._alert = alert
        self._saved: SavedRevision | None = None
        self.error = ""
        """Why the saved revision cannot be written to the log. It is not tried again."""

    def set_saved(self, saved: SavedRevision | None) -> None:
        """Record the last active revision that this node has applied."""
        self._saved = saved
        self.error = ""

    def is_ahead(self, state: State) -> bool:
        """Whether this node runs a newer revision than the active one."""
        loaded = self._reloader.loaded
        if self._saved is None or loaded.shared is None or loaded.config.lacks_revision:
            return False
        stable = state.find(state.stable)
        if stable is None:
            return True
        return stable.log_id == self._store.log_id and self._saved.changed_ms > stable.changed_ms

    def is_needed(self, state: State) -> bool:
        """Whether `step` must run before the node may follow `state`."""
        if self._saved is None or self.error:
            return False
        if not self.is_ahead(state):
            return self._is_missing_from_history(state, self._saved)
        rollout = state.find(state.next)
        return rollout is None or rollout.changed_ms <= self._saved.changed_ms

    async def step(self, version: int, state: State, age_s: float) -> None:
        """Make the next change to `state`, which this node has first seen `age_s` ago.

        Raises:
            NeuroCacheError: The cluster did not confirm a write. The next call continues.
        """
        if (saved := self._saved) is None:
            return
        self._alert.report("configuration")
        try:
            if not self.is_ahead(state):
                entry, packed = await self._pack(saved)
                await self._store.archive(
                    version, state, replace(entry, decision=_SUPERSEDED), packed
                )
            elif (rollout := state.find(state.next)) is None:
                entry, packed = await self._pack(saved)
                await self._store.begin(version, state, replace(entry, before=state.stable), packed)
            elif rollout.changed_ms == saved.changed_ms and self._store.read_packed(rollout):
                # It has been active before, so it needs no validation.
                await self._store.swap(version, state_machine.end(state, "", is_accepted=True))
            elif rollout.changed_ms < saved.changed_ms or age_s > state_machine.CHECK_S:
                await self._store.swap(version, state_machine.end(state, _INTERRUPTED))
        except ConfigError as error:
            self.error = f"the log has lost revision {saved.number}: {error.message}"
            _log.error("writing back revision failed", extra={"reason": error.message})

    def _is_missing_from_history(self, state: State, saved: SavedRevision) -> bool:
        """Whether the history lacks the saved revision for another reason than its age."""
        stable = state.find(state.stable)
        if stable is None or stable.log_id != self._store.log_id or not saved.changed_ms:
            return False
        if any(entry.changed_ms == saved.changed_ms for entry in state.entries):
            return False
        is_number_reused = state.find(saved.number) is not None
        return is_number_reused or saved.number > state.entries[-1].number

    async def _pack(self, saved: SavedRevision) -> tuple[Entry, bytes]:
        config = self._reloader.loaded.config
        revision = await asyncio.to_thread(Revision.from_bytes, saved.packed)
        await check_secrets(revision, config)
        entry, packed = await pack_revision(revision, config.node.id)
        note = f"saved copy of revision {saved.number}"
        return replace(entry, number=saved.number, changed_ms=saved.changed_ms, note=note), packed
