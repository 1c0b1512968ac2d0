"""Support for tests of the web UI."""
