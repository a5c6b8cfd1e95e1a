"""`neurocache up` and `join`: this machine as a node of a CDN, from one command and for good."""
