"""Tests of the TLS transport between controllers."""
