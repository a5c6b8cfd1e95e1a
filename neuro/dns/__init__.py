"""The name server of a node: its sockets, and its part in who is named (rules: neuro.dns.zone)."""
