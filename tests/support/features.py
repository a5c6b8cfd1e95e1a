"""The end-to-end test of each feature. `make test` runs no other test with nodes, except RFC tests.

ACME has no entry, because its tests need a certificate authority from a system package.
"""

from tests.support.repository import ROOT

# Feature: file below tests/, and the start of the test's name after `test_`.
FEATURES = {
    "access log": ("operations/server/test_node", "the_access_log_has_a_line"),
    "admin API": ("operations/server/test_node", "status_has_the_same_values_in_every_format"),
    "analytics": ("operations/telemetry/test_site_totals", "ctl_top_shows_the_sums"),
    "bot challenge": ("engine/access/test_challenge", "pass_admits_its_client"),
    "buffer budget": ("operations/server/test_buffer_budget", "paused_download_survives"),
    "cache persistence": (
        "operations/server/test_restart",
        "hits_go_on_and_removed_objects_stay_away",
    ),
    "cache warming": ("learning/prefetch/test_warming", "sitemap_is_warmed"),
    "caching advice": ("operations/advice/test_advice", "cookies_without_effect_are_reported"),
    "caching proxy": ("operations/server/test_node", "the_second_request_is_a_hit"),
    "canary rollback": ("cluster/rollout/test_canary", "a_broken_site_is_rolled_back"),
    "cluster join": ("operations/cli/test_join", "join_commands_of_an_insecure_node_are_marked"),
    "compression": ("engine/rules/test_site_rules", "compressed_variant_is_revalidated"),
    "configuration reload": (
        "operations/server/test_reload_node",
        "a_reload_changes_what_is_stored",
    ),
    "CORS": ("engine/rules/test_site_rules", "cors_headers_match"),
    "dashboard": ("operations/server/test_node", "the_status_page_is_served"),
    "dictionary compression": ("engine/dictionary/test_deltas", "new_bundle_is_a_delta"),
    "disk cache": (
        "engine/disk/test_node",
        "objects_that_are_put_go_through_the_disk_and_a_full_cache_continues",
    ),
    "DNS": ("cluster/dns/test_nodes", "standalone_node_responds_with_its_own_address"),
    "etcd": ("cluster/test_etcd", "nodes_share_and_purge_through_etcd"),
    "explain": ("operations/explain/test_explain_command", "the_life_of_a_url_is_reported"),
    "forward authentication": ("engine/access/test_forward_auth", "server_gets_the_request"),
    "GeoIP conditions": ("engine/access/test_geo_conditions", "rules_apply_to_hits"),
    "GPT-2 inference": ("learning/prefetch/test_pipeline", "first_visitor_gets_the_links"),
    "GPT-2 training": ("learning/train/test_training", "log_produces_an_evaluated_usable_model"),
    "graceful shutdown": (
        "operations/server/test_lifecycle",
        "a_stopping_node_finishes_the_request",
    ),
    "HTTP/2": ("engine/protocols/test_http2_clients", "curl_sees_every_head"),
    "HTTP/3": ("engine/protocols/test_http3", "a_miss_with_an_upload_passes_both_ways"),
    "HTTPS": ("operations/tls/test_node", "https_works_at_once"),
    "directory origins": ("engine/files/test_directory_origin", "file_is_compressed_and_cached"),
    "image optimization": ("engine/images/test_node", "hundred_spellings_of_accept"),
    "key-value store": ("kvstore/test_kill", "what_was_acknowledged_before_a_kill"),
    "local test cluster": (
        "operations/testbed/test_local_cluster",
        "the_checks_pass_on_a_healthy_cluster",
    ),
    "object API": ("operations/server/test_node", "the_object_api_stores"),
    "origin failover": ("engine/origins/test_origins_node", "probes_move_traffic_to_the_backup"),
    "overload protection": (
        "engine/overload/test_node",
        "node_that_starts_during_a_surge_detects_and_reports_it",
    ),
    "peer sharing": (
        "cluster/peers/test_sharing",
        "objects_and_pages_of_one_node_are_had_from_any",
    ),
    "PPO in a node": ("learning/stale/test_learned_decisions", "learned_policy_serves_stale"),
    "PPO reference": ("learning/train/test_ppo_reference", "compiled_update_equals_the_reference"),
    "prefetch": (
        "learning/prefetch/test_prefetch",
        "next_page_is_prefetched_before_it_is_requested",
    ),
    "purge": ("engine/purge/test_node", "each_kind_of_purge_takes_out"),
    "Raft over TCP": ("operations/testbed/test_local_cluster", "status_has_a_row_for_each_node"),
    "Raft over QUIC": ("cluster/test_three_nodes", "acknowledged_writes_survive"),
    "Raft simulation": ("kvstore/sim/test_simulator", "fresh_seeds_pass"),
    "rate limiting": ("engine/rules/test_site_rules", "a_client_over_its_rate_gets_429"),
    "redirects": ("engine/rules/test_site_rules", "redirects_come_before"),
    "refresh-ahead": ("learning/prefetch/test_refresh_ahead", "popular_page_is_refreshed"),
    "request collapsing": ("engine/proxy/test_fills", "two_hundred_clients_cause_one_request"),
    "restart in place": (
        "operations/server/test_handover",
        "a_restart_finishes_requests_in_flight",
    ),
    "signed URLs": ("engine/rules/test_site_rules", "only_a_valid_signature"),
    "slices": ("engine/proxy/slices/test_slices", "a_range_pulls_its_slices"),
    "staleness budget": (
        "learning/stale/test_serve_stale",
        "stale_hit_is_immediate_and_revalidation_counts_outdated_responses",
    ),
    "tracing": ("operations/telemetry/test_spans", "a_traced_miss_names_the_origin_and_the_store"),
    "trusted proxies": (
        "engine/rules/test_trusted_proxies",
        "https_redirect_rule_admits_forwarded",
    ),
    "WebSocket": ("engine/proxy/test_websocket_node", "rules_hold_and_a_reload_keeps"),
}
FEATURE_FILES = frozenset(ROOT / f"tests/{file}.py" for file, _ in FEATURES.values())
_PREFIXES = tuple(f"tests/{file}.py::test_{start}" for file, start in FEATURES.values())


def is_feature_test(node_id: str) -> bool:
    """Whether a pytest node ID belongs to a test in `FEATURES`."""
    return node_id.startswith(_PREFIXES)
