"""Purges: in order, durable, and in force before they are acknowledged."""
