"""Caching of large objects as a manifest plus fixed-size slices.

`slice_layout` describes a sliced object, `slicing_decision` decides which slices a request needs,
and `partial_content` handles stored 206 responses. The I/O is in `neuro.proxy.slices`.
"""
