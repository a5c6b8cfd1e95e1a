"""Model training, which runs in separate processes and is the only user of torch.

`gpt` trains a small GPT-2 to predict the next URL. `policy` simulates a cache to evaluate
policies and models. `job_reporting` and `log_reader` are shared by the training processes.
"""
