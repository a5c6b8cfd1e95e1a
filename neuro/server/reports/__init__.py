"""A node's status, alerts and analytics, as served by the admin API.

`services` lists the components of a running node. `node_status` builds the documents from them,
`health` defines a healthy cluster, `alerts` derives alerts, and `readiness` decides whether the
node should receive traffic. `stats_sampler` and `capacity_monitor` collect data in the background.
`request_summary` merges the members' traffic statistics. `object_search` finds cached objects by
URL.
"""
