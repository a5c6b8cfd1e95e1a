"""Protocol and routing logic for the cluster's authoritative DNS zone, without I/O.

`messages` has the wire format, `responder` builds responses, `node_health` decides which nodes are
in DNS rotation, `geo_routing` maps clients to regions, and `delegation_check` checks the delegation
in the parent zone. The sockets are in `neuro.dns`.

Recursion, DNSSEC, zone transfers and custom records are not supported.
"""
