"""A replicated key-value (KV) store on the Raft core in `neuro.raft`.

Every member holds all keys in memory and a write-ahead log (WAL) on disk. Reads and writes are
linearizable while a quorum is reachable. The data model follows etcd: revisions, transactions,
leases and watches. Client sessions apply a retried write only once.

Usage
-----
Start a member, serve it, and connect:

    machine = KvStateMachine()
    bootstrap = BootstrapOptions(name, node, initial_members, KvStateMachine().snapshot)
    transport = make_transport(TransportSettings(Member(name, node, incarnation), raft_address))
    async with (
        await Driver.open(RealDisk(directory), bootstrap, machine, transport) as driver,
        TickProposer(driver, machine, SystemClock()),  # Expires leases and sessions.
        ClientApi(driver, machine, bind=(host, port)),
        Client([f"{host}:{port}"]) as client,
    ):
        await client.put("k", b"v")

The life of a write
-------------------
1. `client` sends the request with its session and sequence number, and retries on other members.
2. `server` checks the client's role and encodes the request as a command.
3. `driver` proposes the command to the Raft core. A follower forwards it to the leader.
4. `transport` sends the entry to the peers while `log` syncs it to the local disk. Concurrent
   entries share one sync.
5. Once a quorum has synced the entry, the driver of every member applies it to `state_machine`.
6. `server` responds with the result of that step.

A read adds no entry: the driver obtains a read index from the leader and waits until it has applied
that index. The driver also replaces old entries with a snapshot, and compares a hash of the state
with its peers. A member stops serving if that hash differs from the majority's or if a sync fails.

Packages
--------
A package imports only from packages below it; pyproject.toml has the exact layers.

    server, client        The two ends of the KV API, over TCP
    driver                A running member: connects the Raft core to the three packages below
    log                   WAL, snapshots and the member's identity on disk
    transport             Raft messages and snapshots between members, over TCP or QUIC
    state_machine         Keys, leases, sessions and watches; deterministic, without I/O
    replica               Interfaces between the driver and its parts; feature versions
    mtls                  Identities in certificates, TLS contexts and revocation checks
    client_protocol       Errors, limits, roles and status types of the KV API

Start with `replica.interfaces`, then read `driver.raft_driver`.

Extending the store
-------------------
The store does not import the application that embeds it. An application can:

- Replicate its own state, by giving the driver a `replica.interfaces.StateMachine` that wraps
  `KvStateMachine`. A new command needs an entry in `replica.feature_versions`.
- Serve its own requests on the client port, with `server.extensions.Extensions`.
- Restrict the accepted keys, with an `mtls.trust_store.Allowlist`. It also issues the certificates.

Everything runs on one asyncio event loop, except disk writes and the encoding and loading of
snapshots. This module imports nothing, so that command line tools can load `client` quickly.
"""
