"""Re-exports the port allocator of `neurocache test` for test servers."""

from neuro.testbed.free_ports import reserve_port, reserve_ports

__all__ = ["reserve_port", "reserve_ports"]
