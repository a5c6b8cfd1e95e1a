"""Mutants of log files, snapshot files and full disks."""

from __future__ import annotations

from tests.kvstore.sim.mutants.mutant import Edit, Mutant, plant_store

FILES = (
    plant_store(
        "the log recovered at startup is not synced",
        "log.wal",
        "        file.write(found.last_offset, again + bytes(found.torn_bytes))\n        file.sync()\n",
        "        if found.torn_bytes:\n"
        "            file.write(last.used_bytes, bytes(found.torn_bytes))\n"
        "            file.sync()\n",
    ),
    plant_store(
        "a second offer discards a verified snapshot",
        "log.snapshots",
        "                if digest not in self._verified:\n",
        "                if digest:\n",
    ),
    plant_store(
        "snapshot chunks are accepted out of order",
        "log.snapshots",
        'fresh = data[max(0, held - offset) :] if offset <= held else b""',
        "fresh = data",
    ),
    plant_store(
        "an old snapshot is removed before the new one is renamed",
        "log.snapshots",
        "            self._disk.rename(temporary, name)\n            self._disk.sync_directory()\n",
        "            for older in self._names():\n"
        "                self._disk.remove(older)\n"
        "            self._disk.sync_directory()\n"
        "            self._disk.rename(temporary, name)\n"
        "            self._disk.sync_directory()\n",
    ),
    plant_store(
        "a new segment's name is not made durable",
        "log.wal",
        "        self._disk.rename(TEMPORARY_NAME, segment_name(sequence))\n"
        "        self._disk.sync_directory()\n",
        "        self._disk.rename(TEMPORARY_NAME, segment_name(sequence))\n",
    ),
    plant_store(
        "sectors written out of order are treated as corruption",
        "log.wal_format",
        "    return data_end < stop or _has_empty_sector(segment, offset, stop)",
        "    return data_end < stop",
    ),
    plant_store(
        "a torn tail is treated as corruption",
        "log.wal",
        "    if is_last and segment.used_bytes and is_torn(content, segment.used_bytes):",
        "    if is_last and segment.used_bytes and not rest_bytes:",
    ),
    plant_store(
        "log corruption is truncated like a torn tail",
        "log.wal",
        "    if is_last and segment.used_bytes and is_torn(content, segment.used_bytes):",
        "    if is_last and segment.used_bytes:",
    ),
    plant_store(
        "the log is read without its checksums",
        "log.wal_format",
        "    if crc32c(memoryview(segment)[start:stop], previous_crc) != crc:",
        "    if crc == 0:",
    ),
    Mutant(
        "a snapshot is read without its checksums",
        (
            Edit(
                "neuro.kvstore.log.snapshot_format",
                "            if self._crc != crc:\n                raise self._make_error()\n            try:",
                "            try:",
            ),
            Edit(
                "neuro.kvstore.log.snapshot_format",
                "        is_complete = crc32c(end, self._crc) == crc and",
                "        is_complete = crc >= 0 and",
            ),
        ),
    ),
    plant_store(
        "a failed sync is retried",
        "log.wal",
        "        self._file.sync()\n        self._record_sync(",
        "        try:\n"
        "            self._file.sync()\n"
        "        except OSError:\n"
        "            self._file.sync()\n"
        "        self._record_sync(",
    ),
    plant_store(
        "a full disk leaves half a segment behind",
        "log.wal",
        "        file = self._allocate_file(size_bytes)\n        if self._file is not None:",
        "        self._previous_crc += 1\n"
        "        file = self._allocate_file(size_bytes)\n"
        "        self._previous_crc -= 1\n"
        "        if self._file is not None:",
    ),
    plant_store(
        "an alarm is never cleared",
        "replica.system_state",
        "                self.alarms.discard(alarm)",
        "                self.alarms.add(alarm)",
    ),
    plant_store(
        "a segment is removed one entry too early",
        "log.wal",
        "self._segments[0].last_index <= self._base.index:",
        "self._segments[0].last_index <= self._base.index + 1:",
    ),
    plant_store(
        "the chain between batches is not checked",
        "log.wal",
        "        if batch.previous_crc != found.previous_crc and not (is_first and offset == 0):",
        "        if batch.previous_crc < 0:",
    ),
    # Correct code never trips the check, so the mutant also adds a bug that does.
    Mutant(
        "a stale append truncates committed entries unchecked (two bugs)",
        (
            Edit(
                "neuro.raft.log",
                '        check(index > self.commit_index, "a committed entry is never truncated")\n',
                "        self.commit_index = min(self.commit_index, index - 1)\n"
                "        self.applied_index = min(self.applied_index, index - 1)\n",
            ),
            Edit(
                "neuro.raft.log",
                "        return entries[-1].index\n",
                "        if entries[-1].index < self.last_index:\n"
                "            self.truncate_from(entries[-1].index + 1)\n"
                "        return entries[-1].index\n",
            ),
        ),
    ),
)
