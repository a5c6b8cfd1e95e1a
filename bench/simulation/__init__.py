"""Simulation of a cache, for evaluating policies and models on access logs.

`prediction_annotated_trace` adds predictions to a log. `scenario_simulation` computes each window's
cost on `simulated_cache` and `simulated_origin`. `change_inference` finds a log's content changes,
and `log_scenario` turns a log into a scenario.
"""
