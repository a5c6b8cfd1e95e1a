"""The workloads of the stress test. Each module's docstring says what it checks."""
