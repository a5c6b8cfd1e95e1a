"""Background monitoring of a local cluster.

`monitor` samples node health and proxies one port to the dashboard. `prometheus_grafana` runs
Prometheus and Grafana if they are installed.
"""
