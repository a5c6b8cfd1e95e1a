"""Deterministic simulator of a Raft cluster: one seed, one event queue, one history.

    python -m tests.kvstore.sim --seed 1 --count 100     # runs a hundred seeds
    python -m tests.kvstore.sim --seed 7 --trace         # repeats one and prints what happened

It runs the production Raft core (`neuro.raft`) on a simulated network, disk and clock. Start with
`simulation` (the phases of a run), `nemesis` (the faults) and `monitor` (the invariants).

Storage fault model
-------------------
Members write and recover with the production storage (`neuro.kvstore.log.storage`) on in-memory
files (`simulated_storage`). Every recovery is compared with a simple model of what should be
durable (`disk`). Power may fail at any operation of a commit: each unsynced sector independently
survives or is lost, and unsynced directory changes are lost newest first. A kill loses nothing that
the kernel has received, but makes nothing durable either. A failed write or sync stops the member,
and the kernel then marks the pages clean. Disks may be slow, hang or be full. A flipped bit or a
stale sector must either be harmless or be rejected at the next start, in which case the member
counts as lost. Stale sectors in the last batch are not injected: no log can distinguish them from a
write that never happened. A lost member never returns under its ID. Disks are lost only while a
quorum of the others holds everything that was committed, because no protocol survives losing a
quorum. A disk may also be replaced by an older copy, under the conditions of
docs/concepts/cluster-consistency.md. Members run the production vote gate, which detects that.

Network fault model
-------------------
Messages are lost, duplicated, delayed, reordered and partitioned, independently in each direction.
A flipped bit fails the integrity check of its record (TLS, in the transports) and resets the
connection: all messages in flight on it are lost, and the sender is notified. Snapshot chunks
arrive late, twice and out of order.

Clock fault model
-----------------
Clocks are monotonic. They drift by up to 5%, jump forward and freeze. If clocks jump, key leases are
not checked against true time.

State machine
-------------
Members run the production state machine (`neuro.kvstore.state_machine`, under `neuro.kvstore.driver.applier`)
with its snapshot format, the lease expiry ticker and the disk-full alarms. One oracle gives the
expected result of each command. Watchers and lease holders check the guarantees of watches and
leases.
"""
