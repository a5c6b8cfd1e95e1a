"""The cluster's own certificate authority, and whom a node believes."""
