"""Model training, which runs in separate processes and is the only user of torch.

`gpt` trains a small GPT-2 to predict the next URL. `ppo_reference` defines PPO. `policy` simulates
a cache to train and evaluate policies and models. `job_reporting` and `log_reader` are shared by
the training processes.
"""
