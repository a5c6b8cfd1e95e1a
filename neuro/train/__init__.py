"""Model training, which runs in separate processes and is the only user of torch.

`gpt` trains a small GPT-2 to predict the next URL. `ppo` implements PPO, `policy` trains the tuning
policy in a simulator, and `online` updates it from live measurements. `job_reporting` and
`log_reader` are shared by the training processes. The results are files that nodes load.
"""
