"""Offline training and evaluation on access logs, in separate processes.

`policy` simulates a cache to train and evaluate policies and models. `job_reporting` and
`log_reader` are shared with the training job in `neuro.learning.gpt`.
"""
