"""Support for tests of the slurmrestd-compatible REST API."""
