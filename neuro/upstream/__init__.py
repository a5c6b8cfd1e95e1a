"""The way to origins: choice, connections, requests out and responses in."""
