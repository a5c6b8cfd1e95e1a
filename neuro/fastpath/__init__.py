"""Misses that the engine fetches by itself: what it is taught for that, and what it tells."""
