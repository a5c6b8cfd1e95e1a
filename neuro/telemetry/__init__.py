"""Observability: logs, the access log, Prometheus metrics, traffic statistics and tracing.

`logging_setup` configures logging, and `access_log_tail` streams the access log. `metrics` exports
the metrics that schemas declare with `stat_declarations`. `request_history_store` and `top_k` keep
the dashboard's statistics. `spans` and `span_export` implement OpenTelemetry tracing.

Telemetry never blocks the event loop: threads write the logs, and counters are read only on demand.
"""
