"""Deterministic simulator of a Raft group: one seed, one event queue, one history.

    python -m tests.sim --seed 1 --count 100     # runs a hundred seeds
    python -m tests.sim --seed 7 --trace         # repeats one and prints what happened

It runs the very core that serves (`neuro.raft`), on a simulated network, disk and clock.

Storage fault model
-------------------
Members write and recover with the storage that serves (`neuro.cluster.log.storage`), on files
kept byte by byte (`platter`); a second, simple image of what should be durable (`disk`) is
held against every recovery. The power may go at any operation of a commit: sectors that were
written and not synced stay or go one by one, names that were not synced go from the last one
on. A kill loses nothing that the kernel was given, but makes nothing durable either. A failed
write or sync ends the member; the kernel then takes the pages for clean. Disks may be slow,
hang, or be full. A changed bit or an old sector that comes back must be refused at the next
start, or not matter; the member then counts as lost. An old sector in the last batch is left
out: it looks like a write that never was, and no log can tell. A lost member never comes back
under its id. Disks are only lost while a quorum of the others holds everything that was
committed, because no protocol survives losing a quorum.

Network fault model
-------------------
Messages are lost, repeated, delayed, reordered and cut off, each direction on its own. A bit
that changes on the way breaks the seal of its record (TLS, in the transports) and with it the
connection: everything under way on it is lost, and the sender is told. Parts of a snapshot
arrive late, twice and out of order.

Clock fault model
-----------------
Clocks are monotonic. They drift within 5 %, so leases (which allow for 20 %) must hold.
Jumps and freezes are done only in runs without leader leases; where clocks jump, leases of
keys are not held to true time.

State machine
-------------
Members run the machine that serves (`neuro.cluster.kv`, under `neuro.cluster.member.applier`),
with its snapshot form, the ticker that makes leases expire, and the alarms of full disks. One
oracle for the whole group says what each command must come to; watchers and lease holders
hold the members to what a watch and a lease promise.
"""
