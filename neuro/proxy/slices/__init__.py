"""Fetching, storing and serving large objects in slices, as planned by `neuro.cache.slices`."""
