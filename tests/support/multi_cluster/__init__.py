"""Support for tests of multi-cluster operation."""
