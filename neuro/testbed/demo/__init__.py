"""The demo origin with its slow site, and the simulated visitors of `test start --demo`.

`origin` is the HTTP server. `site` generates its pages, `landscapes` paints their pictures,
and `forms` changes them. `visitors` browses them, with the simulated Chromium and network link of
`browser`. `race` sends the visitors through NeuroCache and through a plain cache, and keeps their
waits. `neuro.testbed.demo_cluster` runs all of this. The nodes see only HTTP requests.
"""
