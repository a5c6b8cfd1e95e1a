"""Re-exports the port allocator of `neurocache test` for test servers."""

from neuro.testbed.port_reservation import reserve_port, reserve_ports

__all__ = ["reserve_port", "reserve_ports"]
