#!/usr/bin/env bash
# Runs one benchmark by name. `make bench NAME=...` builds the program and calls this script.
set -euo pipefail
python=.venv/bin/python

case $1 in
micro) # run the pytest-benchmark suites
    # The heap growth benchmark sends 40,000 requests, which outlasts the default limit on a slow host.
    $python -m pytest bench --benchmark-only -o faulthandler_timeout=1800 ${PYTEST_ARGS:-}
    ;;
throughput) # compare requests per second per core and p99 over TLS with nginx and Varnish (19 minutes); needs root
    make --no-print-directory program
    $python -m bench.throughput.run --program dist/neurocache ${BENCH_ARGS:-}
    ;;
configs) # compare common site configurations with nginx, and count the requests that need Python (5 minutes)
    make --no-print-directory program
    $python -m bench.configs.run --program dist/neurocache ${BENCH_ARGS:-}
    ;;
comparison) # compare waiting time and costs with nginx and Varnish, with and without learning (55 minutes)
    make --no-print-directory program
    $python -m bench.comparison.run --program dist/neurocache ${BENCH_ARGS:-}
    ;;
tradeoff) # chart waiting time against outdated views, for four settings of a node and of nginx (95 minutes); "--case whole-site" takes 8 hours
    make --no-print-directory program
    $python -m bench.comparison.tradeoff --program dist/neurocache ${BENCH_ARGS:-}
    ;;
regions) # compare miss latency in three simulated regions with an nginx in each (1 minute); needs root
    $python -m bench.regions.run --check ${BENCH_ARGS:-}
    ;;
overload) # count the people who are served while crawlers flood a slow origin (2 minutes)
    $python -m bench.overload ${BENCH_ARGS:-}
    ;;
kv) # compare the KV store with etcd, 3 processes each (1 hour)
    make --no-print-directory freeze
    $python -m bench.kv_store.run --program build/out/freeze/neurocache/neurocache \
        --require-all --check ${BENCH_ARGS:-}
    ;;
purge-traffic) # measure URL purges on 3 nodes with 1 million objects each: CPU time, sharing, a burst, catching up (3 minutes)
    $python -m bench.purge_traffic ${BENCH_ARGS:-}
    ;;
cluster-nodes) # count the log entries of 3, 9 and 21 real nodes on Raft and on etcd (8 minutes)
    make --no-print-directory program
    $python -m bench.cluster_size.nodes --program dist/neurocache ${BENCH_ARGS:-}
    ;;
cluster-members) # purge with the control planes of 21 to 300 members on etcd, and kill a third (4 minutes)
    $python -m bench.cluster_size.members ${BENCH_ARGS:-}
    ;;
applications) # time the changes of real applications behind a node and behind nginx (15 minutes); downloads 2 GB; needs micromamba
    make --no-print-directory program build/out/applications/.fetched
    TEST_PROGRAM=$PWD/dist/neurocache $python -m bench.applications ${BENCH_ARGS:-}
    ;;
freshness) # simulate background checks and nginx with a crawler on access logs (5 minutes); BENCH_ARGS="--traces DIR"
    $python -m bench.freshness.run ${BENCH_ARGS:-}
    ;;
eviction) # compare PPO with the eviction formula on public logs, in the simulator and the slab (1 minute); BENCH_ARGS="--traces DIR"
    $python -m bench.eviction.run ${BENCH_ARGS:-}
    ;;
cache-size) # measure small, growing and 8 TiB caches (1 minute each); BENCH_ARGS="small --traces DIR", grow, objects or pages
    $python -m bench.cache_size ${BENCH_ARGS:-grow}
    ;;
footprint) # measure an idle node's memory and CPU time (3 minutes); BENCH_ARGS="load --seconds 1800" loads it in 512 MiB and needs root
    make --no-print-directory program
    $python -m bench.footprint ${BENCH_ARGS:-idle} --program dist/neurocache
    ;;
full-cache) # compare waiting times with a full cache with nginx and Varnish (18 minutes); BENCH_ARGS="--traces DIR"
    make --no-print-directory program
    $python -m bench.eviction.live --program dist/neurocache ${BENCH_ARGS:-}
    ;;
next-page) # measure the share of clicks that GPT-2, a fitted sum and the hand rule predict (3 minutes); BENCH_ARGS="--traces DIR"
    $python -m bench.prediction.next_page ${BENCH_ARGS:-}
    ;;
prefetch-load) # replay real clicks against an idle node, a busy site and its quiet neighbor (7 minutes); BENCH_ARGS="--traces DIR"
    $python -m bench.prediction.under_load ${BENCH_ARGS:-}
    ;;
clicks) # time real clicks in Chromium on two links, behind a node and nginx (25 minutes); downloads 2 GB; needs root and micromamba; BENCH_ARGS="--traces DIR"
    make --no-print-directory program build/out/applications/.fetched
    $python -m bench.prediction.clicks --program dist/neurocache ${BENCH_ARGS:-}
    ;;
links) # measure what a page's links add to prediction, on the clicks of Wikispeedia (1 minute); BENCH_ARGS="--traces DIR"
    $python -m bench.prediction.links ${BENCH_ARGS:-}
    ;;
demo) # time the demo's learning, fine-tuning, edit and deployment in Chromium (9 minutes)
    make --no-print-directory program
    $python -m bench.demo dist/neurocache
    ;;
sites) # measure a start, a reload and a push on 3 nodes with 10,000 sites and certificates (2 minutes)
    $python -m bench.many_sites --check ${BENCH_ARGS:-}
    ;;
event-loop) # measure how long floods of anonymous requests keep the event loop busy (4 minutes)
    $python -m bench.event_loop ${BENCH_ARGS:-}
    ;;
list)
    awk -F'[)] # ' '/^[a-z-]+[)] # / { printf "make bench NAME=%-12s %s\n", $1, $2 }' "$0"
    ;;
*)
    echo "bench: unknown name '$1'; 'make bench NAME=list' shows the names" >&2
    exit 2
    ;;
esac
