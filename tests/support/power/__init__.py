"""Support for tests for power saving and cloud nodes, which are started and stopped on demand."""
