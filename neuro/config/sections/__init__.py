"""Schemas of the node's configuration sections, grouped by feature.

`neuro.config.schema` combines them into `Config`, and itself declares `[edge]`, `[origin]`,
`[objects]` and `[admin]`. The docstrings of section classes appear on the reference page.
"""
