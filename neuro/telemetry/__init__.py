"""Observability: logs, the access log, Prometheus metrics, traffic statistics and tracing.

Each kind of data, from its source to its reader:

- Logs: `logging_setup` formats and writes them, and `unhandled_exception_counter` counts failures.
- Requests: `access_records` decodes the engine's records, and `miss_causes` names what kept a
  response out of the cache. `access_log_tail` streams the access log. `top_k` and
  `request_history_store` keep the dashboard's statistics.
- Metrics: `loop_lag` and `site_metrics` are among the sources. The `schemas` declare each value
  with `stat_declarations`, and `metrics` exports them. `alerts` defines the form of an alert.
- Traces: `spans` records them, and `span_export` sends them to an OpenTelemetry collector.

Telemetry never blocks the event loop: threads write the logs, and counters are read only on demand.
"""
