"""Decides whether a page whose bytes differ from its cached copy has really been edited, or differs
only in parts such as a nonce or a timestamp.
"""
