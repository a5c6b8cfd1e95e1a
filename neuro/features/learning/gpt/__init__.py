"""Stage 4 of prediction: a small GPT-2 gives each candidate for the next page its probability.

A token describes one of the session's last 8 page views, and names no URL. The model is therefore
pretrained once, on generated sites, and works on any site.

A node runs `active_model`, which loads a `model_file` into ONNX Runtime (`inference`). `switch`
lets a hand-written formula, the *hand rule*, decide while the model is worse. The other modules
need torch or run only offline. `network` is the model, and `examples` turns page views into
training data with the same code as a node. `training` fits and evaluates the weights, and
`pretraining` writes the shipped files from `generated_sites`.

Source: Radford et al., "Language Models are Unsupervised Multitask Learners", 2019.
"""
