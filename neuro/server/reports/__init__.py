"""A node's status, alerts and analytics, as served by the admin API.

`admin_api_backend` builds the documents and `alerts` derives alerts from them. `stats_sampler`,
`capacity_monitor` and `site_analytics` collect data in the background. `object_search` finds cached
objects by URL.
"""
