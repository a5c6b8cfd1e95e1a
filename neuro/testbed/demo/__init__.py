"""The demo origin with its slow site, and the simulated visitors of `test start --demo`.

`origin` is the HTTP server. `site` generates its pages, `landscapes` paints their pictures,
`forms` changes them, and `visitors` browses them. `neuro.testbed.demo_cluster` runs all of this
with three nodes. They see only HTTP requests, so the dashboard shows their own measurements.
"""
