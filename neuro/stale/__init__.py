"""The stale package."""
