"""Linearizable reads without a log entry (ReadIndex).

The leader records its commit index as the read index, then confirms that it still leads: a quorum
must acknowledge a heartbeat round that began after the read arrived. Reads that arrive between two
Readies share one round. Reads wait until the leader has committed an entry of its own term, because
its commit index may lag until then. Followers and learners get the read index from the leader and
serve the read locally.

Source: dissertation section 6.4.
"""

from __future__ import annotations

from neuro.raft import leader_actions, quorum
from neuro.raft.errors import Busy, Code, NotLeader
from neuro.raft.member_state import Core, PendingRead, Role
from neuro.raft.messages import ReadReply, ReadRequest
from neuro.raft.ready import ReadState
from neuro.raft.types import NO_NODE, NodeId, RequestId
from neuro.util.invariants import check


def request_read(core: Core) -> RequestId:
    """Start a linearizable read, and return the ID under which a Ready reports its read index.

    Raises:
        NotLeader: No leader is known.
        Busy: Too many reads are pending.
    """
    waiting = core.read_count + len(core.forwarded_reads)
    if waiting >= core.options.reads_pending_max:
        raise Busy(bound="reads_pending_max", limit=core.options.reads_pending_max)
    if core.role is Role.LEADER:
        request = core.new_request()
        _admit(core, core.id, (request,))
        return request
    if core.leader == NO_NODE:
        raise NotLeader("no leader is known", leader=NO_NODE)
    request = core.new_request()
    core.forwarded_reads[request] = core.now + core.options.election_timeout_ms_max
    core.reads_to_forward.append(request)
    return request


def flush(core: Core) -> None:
    """Start a heartbeat round for new reads, or forward them to the leader as one batch."""
    if core.is_round_due:
        core.is_round_due = False
        leader_actions.start_round(core, is_for_reads=True)
        confirm(core)
    if core.reads_to_forward:
        batch = tuple(core.reads_to_forward)
        core.reads_to_forward.clear()
        core.send(ReadRequest(core.id, core.leader, core.term, batch))


def confirm(core: Core) -> None:
    """Complete the pending linearizable reads for which leadership has been confirmed.

    A read is confirmed once a quorum has acknowledged a heartbeat sent after the read arrived.
    """
    if core.role is not Role.LEADER or not core.reads_pending:
        return
    acked = _acknowledged_round(core)
    while core.reads_pending and core.reads_pending[0].round <= acked:
        _respond(core, core.reads_pending.popleft(), Code.OK)


def release_waiting_reads(core: Core) -> None:
    """Assign a read index to the reads that waited for the leader's first commit in this term."""
    if not core.reads_waiting or core.log.commit_index < core.term_start_index:
        return
    waiting, core.reads_waiting = core.reads_waiting, []
    for read in waiting:
        core.read_count -= len(read.requests)
        _admit(core, read.origin, read.requests)


def on_read_request(core: Core, message: ReadRequest) -> None:
    """Handle a follower's ReadIndex request, or reject it if not the leader or too busy."""
    code = Code.OK
    if core.role is not Role.LEADER:
        code = Code.NOT_LEADER
    elif core.read_count + len(message.requests) > core.options.reads_pending_max:
        code = Code.BUSY
    if code is Code.OK:
        _admit(core, message.sender, message.requests)
    else:
        core.send(ReadReply(core.id, message.sender, core.term, message.requests, code))


def on_read_reply(core: Core, message: ReadReply) -> None:
    """Report the leader's read index for each forwarded read that has not timed out."""
    for request in message.requests:
        if core.forwarded_reads.pop(request, None) is not None:
            core.reads.append(ReadState(request, message.index, message.code))


def fail_pending(core: Core) -> None:
    """Fail all of the leader's pending reads with `NOT_LEADER` after it loses leadership."""
    for read in (*core.reads_waiting, *core.reads_pending):
        _respond(core, read, Code.NOT_LEADER)
    core.reads_waiting.clear()
    core.reads_pending.clear()
    check(core.read_count == 0, "every read completes once")


def fail_forwarded(core: Core) -> None:
    """Fail all forwarded reads with `NOT_LEADER` after a leader change, so they can be retried."""
    for request in core.forwarded_reads:
        core.reads.append(ReadState(request, 0, Code.NOT_LEADER))
    core.forwarded_reads.clear()
    core.reads_to_forward.clear()


def expire_forwarded(core: Core) -> None:
    """Fail forwarded reads that have timed out with `UNKNOWN_OUTCOME`, oldest first."""
    while core.forwarded_reads:
        request, deadline_ms = next(iter(core.forwarded_reads.items()))
        if deadline_ms > core.now:
            return
        del core.forwarded_reads[request]
        core.reads.append(ReadState(request, 0, Code.UNKNOWN_OUTCOME))


def _admit(core: Core, origin: NodeId, requests: tuple[RequestId, ...]) -> None:
    core.read_count += len(requests)
    if core.log.commit_index < core.term_start_index:
        core.reads_waiting.append(PendingRead(origin, requests, 0, 0))
        return
    read = PendingRead(origin, requests, core.log.commit_index, core.round + 1)
    core.reads_pending.append(read)
    core.is_round_due = True


def _respond(core: Core, read: PendingRead, code: Code) -> None:
    core.read_count -= len(read.requests)
    if read.origin == core.id:
        core.reads.extend(ReadState(request, read.index, code) for request in read.requests)
        return
    core.record_waiting_client(read.origin, read.index)
    core.send(ReadReply(core.id, read.origin, core.term, read.requests, code, read.index))


def _acknowledged_round(core: Core) -> int:
    return quorum.quorum_value(core.log.configuration, core.acked_rounds(core.round))
