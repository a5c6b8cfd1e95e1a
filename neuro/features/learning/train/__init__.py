"""Training and evaluation in separate processes, and the service that starts them.

`service` schedules a node's jobs. `job_process` and `job_reporting` connect a job to its parent.
"""
