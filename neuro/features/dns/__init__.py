"""Authoritative GeoDNS server that runs on every node.

`feature` publishes the node's health and keeps the served zone current, `listener` handles UDP and
TCP, and `peer_probes` checks that other nodes are reachable. The protocol and routing logic, which
does no I/O, is in `neuro.features.dns.zone`.
"""
