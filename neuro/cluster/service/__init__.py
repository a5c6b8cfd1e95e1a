"""This node as one of several: its member of the store, its certificates, what it shares."""
