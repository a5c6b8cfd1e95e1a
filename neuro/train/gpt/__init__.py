"""A small GPT-2 that learns in which order visitors ask for the URLs of a site.

    job.py        the child process: reads logs, trains, lets the result compete, writes a file
    dataset.py  access logs become visits, and visits numbers
    model.py    the network, with the layout and names of Hugging Face's GPT2LMHeadModel
    evaluation.py    is it worth having? Judged on the last day, which it has not seen
    onnx_export.py  the network as an ONNX file, which a node runs without torch

Source: Radford et al., "Language Models are Unsupervised Multitask Learners", 2019.
"""
