#!/usr/bin/env bash
# Runs one soak test by name. `make soak NAME=...` builds the program and calls this script.
set -euo pipefail
python=.venv/bin/python
pytest() { $python -m pytest -q -o faulthandler_timeout=0 "$@"; }

case $1 in
sim) # run the simulation with thousands of seeds
    $python -m tests.kvstore.sim ${SIM_ARGS:---count 5000}
    ;;
seeds) # run every randomized test with new seeds; the test suite uses fixed seeds
    NEUROCACHE_NEW_SEEDS=1 pytest -n 2 -m hypothesis tests
    NEUROCACHE_NEW_SEEDS=1 pytest tests/engine/slab/test_random_crashes.py \
        tests/engine/test_requests_fuzz.py tests/engine/proxy/test_chaos.py
    ;;
mutants) # list the faults in purging, the cluster, uploads and training that no test in one process notices; needs `make torch`
    $python -m tests.mutation ${SOAK_ARGS:-}
    ;;
crashes) # verify the cache file after CRASHES (1000) random kills, host crashes and corruptions each
    NEUROCACHE_NEW_SEEDS=1 NEUROCACHE_CRASHES=${CRASHES:-1000} pytest tests/engine/slab/test_random_crashes.py
    ;;
kv) # run a real cluster with random faults for SOAK_MINUTES (60) and check every history for linearizability
    $python -m tests.soak --minutes ${SOAK_MINUTES:-60} ${SOAK_ARGS:-}
    ;;
stress) # run a node under guard pages with a faulty origin, TLS, HTTP/2 and HTTP/3 for SOAK_MINUTES (60), and verify every byte; SOAK_ARGS="--nodes 3" runs a cluster
    $python -m tests.soak.stress mixed --minutes ${SOAK_MINUTES:-60} ${SOAK_ARGS:-}
    ;;
sites) # apply 2,000 random site edits, rollbacks, file deletions, restarts and kills, and compare all responses with those of a new node; SOAK_ARGS="--nodes 3" runs a cluster
    $python -m tests.soak.sites ${SOAK_ARGS:-}
    ;;
differential) # send 200,000 requests to real origins with and without a node, in all pairs of features, and compare the results; needs nginx
    $python -m tests.applications.differential ${SOAK_ARGS:-}
    ;;
browser) # compare 3,000 visits in Chromium with and without NeuroCache, on one to three nodes, directly and behind proxies (about an hour); needs chromium-headless-shell, nginx and caddy
    $python -m tests.applications.browser ${SOAK_ARGS:-}
    ;;
disk) # run a 20 GiB cache in 2 GiB of memory with mixed traffic and kills for SOAK_MINUTES (60), and verify every byte; needs root
    # One run at 20 requests per second, because each run fills the cache first.
    $python -m tests.soak.stress disk --requests "$(awk "BEGIN { print int(${SOAK_MINUTES:-60} * 1200) }")" ${SOAK_ARGS:-}
    ;;
frozen-disk) # serve hits and misses while the file system is frozen for FREEZE_S (60) seconds; needs root
    FREEZE_S=${FREEZE_S:-60} pytest -k while_the_disk_is_frozen tests/engine/disk/test_faults.py
    ;;
purge-lag) # check that a node without a quorum, or with a frozen disk, revalidates and serves hits for FAULT_S (60) seconds; needs root
    FAULT_S=${FAULT_S:-60} pytest -m slow tests/features/purge/test_forced_revalidation.py
    ;;
ranges) # send range requests in random order against origins with inconsistent content for SOAK_MINUTES (10)
    $python -m tests.soak.stress ranges --minutes ${SOAK_MINUTES:-10} ${SOAK_ARGS:-}
    ;;
clients) # fuzz HTTP/2 and HTTP/3 with random frames, streams and TLS messages, HOSTILE_CONNECTIONS (10000) of each kind (about 1 hour)
    NEUROCACHE_HOSTILE_CONNECTIONS=${HOSTILE_CONNECTIONS:-10000} pytest -s -k random \
        tests/engine/protocols/test_http2_hostile.py \
        tests/engine/protocols/test_http3_hostile.py \
        tests/engine/protocols/test_http3_handshake.py
    ;;
protocols) # fuzz QUIC, HTTP/3 and HTTP/2 as state machines in the engine simulation, FUZZ_CONNECTIONS (100000) each
    for protocol in quic http3 http2; do
        $python -m tests.engine.sim --workload $protocol --count ${FUZZ_CONNECTIONS:-100000} ${SIM_ARGS:-}
    done
    ;;
rules) # fuzz the site rules and origin responses with coverage feedback, FUZZ_RUNS (5000000) inputs for each target
    NEUROCACHE_NEW_SEEDS=1 NEUROCACHE_FUZZ_RUNS=${FUZZ_RUNS:-5000000} pytest -s -m slow \
        tests/edge/sites/test_engine_fuzz.py
    ;;
sharing) # test cache sharing among 5 failing nodes in network namespaces for SOAK_MINUTES (10); needs root
    $python -m tests.soak.stress sharing --minutes ${SOAK_MINUTES:-10} ${SOAK_ARGS:-}
    ;;
objects) # check histories of PUT, DELETE and GET on 3 nodes under kills, pauses, partitions and lost disks for SOAK_MINUTES (10); needs root
    $python -m tests.soak.objects --minutes ${SOAK_MINUTES:-10} ${SOAK_ARGS:-}
    ;;
operations) # stop, pause and cut off 3 nodes for SOAK_MINUTES (20), and check uploads, sites, purges and `ctl health --cluster`; SOAK_ARGS="--control-plane etcd" also restores and wipes etcd; needs root
    $python -m tests.soak.operations --minutes ${SOAK_MINUTES:-20} ${SOAK_ARGS:-}
    ;;
scaling) # under traffic, scale 5 nodes to 3 and back and rebuild each, without losing an upload (3 minutes); SOAK_ARGS="--control-plane etcd" uses etcd
    $python -m tests.soak.scaling ${SOAK_ARGS:-}
    ;;
etcd-overload) # start 100 members on an etcd with authentication and a tenth of a core, restart it, and expect all to become ready both times (10 minutes)
    $python -m tests.soak.etcd_overload ${SOAK_ARGS:-}
    ;;
join) # run the guide's `up` and `join` commands in network namespaces, expect HTTPS on all 3 nodes within 1 minute, then inject failures; needs root
    $python -m tests.soak.join
    ;;
dns) # test `up --zone` under a private DNS root with Zonemaster, unbound, BIND, gdnsd and PowerDNS, and fail a node under load (3 minutes); needs root
    PATH=$PATH:/usr/sbin $python -m tests.soak.zone
    ;;
upgrade) # upgrade 3 nodes one at a time from the previous release or from COMMIT, under traffic, on Raft and on etcd, and roll one back (10 minutes)
    tree=$(packaging/release/build_previous.sh native)
    $python -m tests.soak.upgrade "$tree" ${SOAK_ARGS:-}
    PREVIOUS_TREE=$tree pytest tests/cluster/test_upgrade.py
    ;;
package) # upgrade the Debian package of the previous release or of COMMIT under systemd, without a failed request; needs root
    tree=$(packaging/release/build_previous.sh deb)
    packaging/test_programs.sh release
    $python -m tests.soak.package_upgrade "$tree"/dist/neurocache_*.deb ${SOAK_ARGS:-}
    ;;
list)
    awk -F'[)] # ' '/^[a-z-]+[)] # / { printf "make soak NAME=%-12s %s\n", $1, $2 }' "$0"
    ;;
*)
    echo "soak: unknown name '$1'; 'make soak NAME=list' shows the names" >&2
    exit 2
    ;;
esac
