"""The one zone that a group answers for: its messages, who is named in them, and who is near.

No input or output: datagrams and tables come in as arguments (neuro.dns has the sockets).
Never a resolver, and no DNSSEC, transfers or records of an operator's own.
"""
