"""One round of the comparison, from which the tests derive others."""

from bench.comparison import measure

NGINX = measure.Run(
    server="nginx-tuned", rate=0, date="2026-01-01", seconds=180, requests=100_000,
    views=10_000, prefetched_views=0, waited_s=1_000, lock_wait_s=0, round_trips=1, outdated=100,
    long_outdated=40,
    errors=0, sent_bytes=10**10, connections=100, http3_connections=50, resumed=50, p50_ms=1,
    p99_ms=10, cpu_us=90_000_000, native_us=81_000_000, load_us=1, origin_requests=10_000,
    origin_ms=1_000, speculative_requests=0, training_us=0, training_bytes=0, purges=30,
    failed_purges=0, log_bytes=1, cache_bytes=100 << 20, memory_bytes=300 << 20,
)  # fmt: skip
