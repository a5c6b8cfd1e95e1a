"""Commands that inspect the local host and its configuration: `doctor` and `config`."""
