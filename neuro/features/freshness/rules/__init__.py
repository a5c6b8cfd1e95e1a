"""The decisions about what to check and what to serve. They do no I/O and have no clock."""
