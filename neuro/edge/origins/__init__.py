"""The control plane's part of origin handling. The engine owns the connections and fetches.

`origin_set` creates a site's origins in the engine and runs each one's `health_check`. `pool` holds
the settings of one origin, `resolver` finds its addresses, and `fair_queue` shares its connections
among sites and clients when they are scarce. `slot_queries` connects that queue to the engine.
`client` sends the control plane's requests.
"""
