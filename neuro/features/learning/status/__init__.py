"""The API schemas and metrics that report on prediction, prefetching and the learned policies.

`neuro.telemetry.schemas` describes the conventions.
"""
