"""Turns the shared sections of a node's file into revisions.

A node runs a changed file at once, so that neither a start nor a reload needs a quorum. The
reconciler then calls this module to submit the file. If another node rejects it, or if another
change came first, the node returns to the active revision and reports that.
`neuro.config.file_import` has the comparison.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.cluster.system.table import is_cluster_traffic_private
from neuro.config import revision as revisions
from neuro.config.data_files import IMPORT_RECORD
from neuro.config.file_import import (
    FileState,
    ImportRecord,
    decode_import_record,
    describe_file_error,
)
from neuro.config.file_snapshot import config_files
from neuro.config.revision import Revision
from neuro.config.shared_sections import digest_settings, extract_shared
from neuro.errors import ConfigError
from neuro.features.rollout import state_machine
from neuro.features.rollout.revision_store import pack_revision
from neuro.features.rollout.state_machine import Entry, State
from neuro.util.deadlines import scale_deadline

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from neuro.config import LoadedConfig
    from neuro.features.rollout.node_interfaces import ConfigReloader
    from neuro.features.rollout.revision_store import RevisionStore

SETTLE_WAIT_S: Final = scale_deadline(3.0)
"""How long a reload waits for its revision. It is shorter than the default timeout of `ctl`."""
COPIED_BYTES_MAX: Final = state_machine.PACKED_BYTES_MAX // 2
"""Size limit of the referenced files that an import copies for other nodes."""
_log = logging.getLogger("neuro.server")


class FileImporter:
    """Importer of one node's file. Only the reconciler's task calls `evaluate` and `submit`.

    Attributes:
        error: Why the file is not applied; empty if there is no problem.
        is_settled: Set while there is nothing to submit or to wait for.
    """

    def __init__(
        self,
        reloader: ConfigReloader,
        store: RevisionStore,
        has_peers: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        self._reloader, self._store, self._has_peers, self._wake = reloader, store, has_peers, wake
        self._loaded = loaded = reloader.loaded
        self._node = loaded.config.node
        self._file = IMPORT_RECORD.locate(self._node.data_dir)
        self.record = IMPORT_RECORD.load(self._file, decode_import_record) or ImportRecord()
        self._state = State()
        self._active: str | None = None
        self._active_entry: Entry | None = None
        self._submitted = self._aborted = 0
        # After a crash, the files on disk may have edits that the operator has not reloaded.
        self._must_copy = not config_files.is_replaying
        self._is_ahead = self._is_evaluated = False
        self.error = ""
        self.is_settled = asyncio.Event()
        if loaded.shared is not None:
            # This stands until the cluster's state is known, which needs a quorum.
            self.error = describe_file_error(loaded.file_state, loaded.file, loaded.shared.number)

    def compare(self, loaded: LoadedConfig) -> FileState:
        """Compare a node's file with the last known active revision."""
        active = self._active
        if active is None:
            if (saved := self._reloader.loaded.shared or loaded.shared) is None:
                return FileState.AHEAD if loaded.own.digest else FileState.EQUAL
            active = digest_settings(saved.text)
        found = loaded.compare_file(self.record, active)
        is_erasing = found is FileState.AHEAD and not loaded.own.digest
        if is_erasing and loaded.file_state is FileState.BEHIND:
            # An edit has restored a deleted file's revision. Only a start or a reload ends that.
            return FileState.BEHIND
        rollout = self._state.find(self._state.next)
        is_late = rollout is not None and not rollout.is_import and self._state.stable
        return FileState.CONFLICT if found is FileState.AHEAD and is_late else found

    async def settle(self) -> bool:
        """Wait for the result of a reload. Return False if the cluster has not decided in time."""
        self.is_settled.clear()
        self._wake()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_WAIT_S):
                await self.is_settled.wait()
        return self.is_settled.is_set()

    async def evaluate(self, state: State) -> bool:
        """Compare the file with `state`, and return whether the file is to become a revision."""
        on_disk = None
        if (entry := state.find(state.stable)) is not None and entry != self._active_entry:
            active = entry.settings_digest
            if self._is_evaluated and self._loaded.file and active != self._loaded.own.digest:
                on_disk = await asyncio.to_thread(_digest_file, self._loaded.file)
            self._active, self._active_entry = active, entry
        if self._is_reloaded or not self._is_evaluated:
            self._submitted, self._aborted, self.error = 0, 0, ""
            self._must_copy |= self._is_reloaded
            self._is_evaluated = True
        self._state, self._loaded = state, self._reloader.loaded
        loaded, submitted = self._loaded, state.find(self._submitted)
        await self._remember(self._update_record(on_disk))
        found = self.compare(loaded)
        if submitted and not submitted.was_active and submitted.number != state.next:
            self._submitted, self._aborted = 0, submitted.number
            self._fail(
                f"revision {submitted.number} from {self._source} was aborted: "
                f"{submitted.decision}; fix the cause, and run `neurocache ctl config reload`"
            )
        elif (number := state.next or state.stable) and (
            error := describe_file_error(found, loaded.file, number)
        ):
            self._fail(error)
        elif found is not FileState.AHEAD and state.stable > self._aborted:
            self.error = ""
        # After an error, only another reload submits the file. A rollback must not trigger it.
        self._is_ahead = found is FileState.AHEAD and not self.error
        return self._is_ahead

    async def submit(self, version: int, state: State) -> None:
        """Begin the rollout of the file, or of new content of the files that it references.

        Raises:
            NeuroCacheError: The cluster did not confirm a write. The next call continues.
        """
        stable, rollout = state.find(state.stable), state.find(state.next)
        if rollout is not None:
            await self._resume(rollout)
            if self._is_ahead or rollout.number == self._submitted:
                return
        elif self._is_ahead:
            # After the loss of the log, the saved revision comes first.
            if stable or not (self._loaded.shared or self.has_unusable_revision):
                await self._begin(version, state, await self._bundle(), is_import=True)
            return
        elif stable and self._must_copy and not self.error:
            if (updated := await self._update_copies(stable)) is not None:
                await self._begin(version, state, updated, is_import=False)
                return
            self._must_copy = False
        if not self._is_reloaded:
            self.is_settled.set()

    @property
    def has_unusable_revision(self) -> bool:
        """Whether the node has run a revision, and its saved copy is invalid or damaged."""
        loaded = self._reloader.loaded
        had_revision = self.record.has_revision or loaded.revision_error is not None
        return had_revision and loaded.config.lacks_revision

    @property
    def _source(self) -> str:
        return str(self._loaded.file or "a node without a file")

    @property
    def _is_reloaded(self) -> bool:
        return self._reloader.loaded.local is not self._loaded.local

    def _fail(self, error: str) -> None:
        if not self.error:
            _log.error("configuration file not applied", extra={"reason": error})
        self.error = error

    def _update_record(self, on_disk: str | None) -> ImportRecord:
        """Return the record for the current state. `on_disk` is the file's digest, if just read."""
        record, state, loaded = self.record, self._state, self._loaded.own.digest
        for entry in state.entries:
            is_own, digest = entry.is_import and entry.node == self._node.id, entry.settings_digest
            # A restored backup must not end with a file that this node has never had.
            if entry.log_id != self._store.log_id and not (loaded or self._has_peers()):
                continue
            if is_own and entry.was_active and entry.number > record.number:
                record = record._replace(digest=digest, number=entry.number, pushed=None)
        if loaded == self._active and loaded != record.digest:
            record = record._replace(digest=loaded, number=state.stable, pushed=None)
        elif on_disk and on_disk == self._active != loaded:
            record = record._replace(digest=loaded, number=state.stable, pushed=on_disk)
        # The result for the loaded file must outlast its entry in the history.
        later = {key: value for key, value in record.later if key == loaded != record.digest}
        for file in state.former_files:
            if file.settings_digest == loaded and file.number > record.number:
                later.setdefault(loaded, True)
        for entry in state.entries:
            is_final = entry.was_active or not entry.is_import  # A reload may repeat an import.
            if entry.settings_digest and entry.number > record.number and is_final:
                later[entry.settings_digest] = entry.was_active
        config = self._loaded.config
        if not config.lacks_revision:
            record = record._replace(origin=config.origin.url or "")
        return record._replace(
            later=tuple(sorted(later.items())),
            has_peers=self._has_peers(),
            has_revision=record.has_revision or bool(state.stable),
        )

    async def _remember(self, record: ImportRecord) -> None:
        if record == self.record:
            return
        self.record = record
        # After a restart, the history replaces a record that could not be written.
        with contextlib.suppress(OSError):
            await asyncio.to_thread(IMPORT_RECORD.write, self._file, json.dumps(record).encode())

    async def _read(self, entry: Entry) -> Revision:
        """Load a revision. A damaged one counts as empty, and the reconciler reports it."""
        with contextlib.suppress(ConfigError):
            if (packed := self._store.read_packed(entry)) is not None:
                return await self._store.decode(entry, packed)
        return Revision("")

    async def _bundle(self) -> Revision:
        unusable, entry = await self._reloader.list_unusable_files(), self._active_entry
        active = await self._read(entry) if unusable and entry else Revision("")
        return await asyncio.to_thread(_bundle, self._loaded, unusable, active)

    async def _update_copies(self, stable: Entry) -> Revision | None:
        """Return the active revision with this node's files, if they have changed and differ."""
        own = await self._bundle()
        packed = await asyncio.to_thread(Revision("", own.files).to_bytes) if own.files else b""
        if (digest := revisions.hash_bytes(packed) if packed else "") == self.record.files_digest:
            return None
        # The files of a new node may be outdated, so they only fill gaps.
        active, is_new = await self._read(stable), not self.record.files_digest
        updated = await asyncio.to_thread(_replace_copies, active, own, only_adds=is_new)
        submitted = self._state.find(self._submitted)
        if updated != active and not (submitted and submitted.was_active):
            return updated
        await self._remember(self.record._replace(files_digest=digest))
        return None

    async def _begin(
        self, version: int, state: State, revision: Revision, *, is_import: bool
    ) -> None:
        source = self._source
        note = f"from {source}" if is_import else f"new content of files in {source}"
        try:
            entry, packed = await pack_revision(revision, self._node.id)
            entry = replace(entry, note=note, before=state.stable, is_import=is_import)
            entry = state_machine.order_import(state, entry)
            self._submitted = await self._store.begin(version, state, entry, packed)
        except ConfigError as error:
            self._aborted = state.stable
            self._fail(f"{source} cannot become a revision: {error.message}")
            return
        if self._submitted and is_import and not self._loaded.own.digest:
            hint = f"to restore them, run `neurocache ctl config rollback {state.stable}`"
            extra = {"revision": state.stable, "hint": hint}
            _log.warning("sites removed with their configuration file", extra=extra)

    async def _resume(self, rollout: Entry) -> None:
        """Write the data of this node's import if a crash or an election has interrupted that."""
        if rollout.node != self._node.id or rollout.settings_digest != self._loaded.own.digest:
            return
        if self._store.read_packed(rollout) is None:
            packed = await asyncio.to_thread((await self._bundle()).to_bytes)
            if revisions.hash_bytes(packed) == rollout.digest:
                self._submitted = rollout.number
                await self._store.write_packed(rollout.number, packed)


def _digest_file(file: Path) -> str | None:
    """Hash the file's shared sections, without adding them to the snapshot for crash recovery."""
    try:
        with file.open(encoding="utf-8", newline="") as stream:
            return digest_settings(extract_shared(stream.read(revisions.TEXT_BYTES_MAX))[0])
    except OSError, ValueError:
        return None


def _bundle(loaded: LoadedConfig, unusable: set[Path], active: Revision) -> Revision:
    """Return the file's shared sections, with the referenced files that may be replicated.

    The `active` revision's copy takes the place of an `unusable` file, so other nodes keep theirs.
    """
    own, files, left_bytes = loaded.own, dict[str, bytes](), COPIED_BYTES_MAX
    shares_secrets = not loaded.is_single_node and is_cluster_traffic_private(loaded.config)
    paths, uses = own.find_permitted_files(own.text), revisions.find_file_uses(own.text)
    for name, is_secret in revisions.find_referenced_files(own.text).items():
        copy = active.files_under(name) if paths[name] in unusable else None
        if copy and uses[name] == revisions.find_file_uses(active.text).get(name):
            files |= {name + rest: data for rest, data in copy.items()}
        elif shares_secrets or not is_secret:
            with contextlib.suppress(ConfigError):  # A node that needs the copy reports it.
                found = revisions.read_referenced(name, own.directory, left_bytes)
                files |= found
                left_bytes -= sum(map(len, found.values()))
    return Revision(own.text, files)


def _replace_copies(active: Revision, own: Revision, *, only_adds: bool) -> Revision:
    files = dict(active.files)
    for name in revisions.find_referenced_files(own.text):
        old, new = active.files_under(name), own.files_under(name)
        if new and not (only_adds and old):
            for rest in old:
                files.pop(name + rest, None)
            files |= {name + rest: data for rest, data in new.items()}
    try:  # This rejects a revision that uses the name of a secret for another setting.
        optional = revisions.find_referenced_files(active.text)
        return revisions.complete_files(active.text, {}, Revision(own.text, files), optional)
    except ConfigError:
        return active
