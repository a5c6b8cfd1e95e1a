"""Keyword arguments as the `flags` of `load_config`."""

from __future__ import annotations


def make_flags(**values: str) -> dict[str, str]:
    """Turn `raft_bind` into the flag `--raft-bind`, and `etcd__user` into the key `etcd.user`."""
    return {
        name.replace("__", ".") if "__" in name else f"--{name.replace('_', '-')}": text
        for name, text in values.items()
    }
