"""Training and evaluation in separate processes, and the service that starts them.

`service` schedules a node's jobs. `job_process` and `job_reporting` connect a job to its parent.

Each model has a *task*, which runs in the node and collects the data, and a *job*, a child process
that trains and evaluates: `gpt_task` and `gpt_job`, and `eviction_task` and `eviction_job`.
`gpt_task` also elects the one node of a cluster that trains GPT-2, and `model_sync` distributes the
resulting models.
"""
