"""Python's part of origin handling. The engine owns the connections and fetches.

In the order in which a fetch depends on them:

1. `origin_set` creates a site's origins in the engine, and runs each one's `health_check`.
   `health_store` keeps the results across reloads and restarts. `bucket` supplies credentials.
2. `pool` holds the settings of one origin, and `resolver` finds its addresses. `activity` tracks
   whether it is in use.
3. When connections are scarce, `slot_queries` receives the engine's requests for one.
   `connection_slots` enforces the limit, and `fair_queue` shares it among sites and the clients
   that `neuro.util.client_networks` defines.
4. `fetch_errors` describes a failure, and `failure_log` logs it. `clock_skew` detects a wrong
   clock.
5. `stats` and `url_origin_stats` count the requests, and `stats_summary` adds them up by origin.

`client` sends the requests that Python makes, and `direct_request` those that need no engine.
"""
