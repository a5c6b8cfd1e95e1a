"""Protocol and routing logic for the cluster's authoritative DNS zone, without I/O.

`messages` has the wire format, `responder` builds responses, `node_health` decides which nodes are
in DNS rotation, and `geo_routing` maps clients to regions. The sockets are in `neuro.features.dns`.

Recursion, DNSSEC, zone transfers and custom records are not supported.
"""
