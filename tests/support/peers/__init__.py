"""Support for tests of the TLS transport between controllers."""
