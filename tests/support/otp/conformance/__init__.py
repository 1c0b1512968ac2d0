"""Conformance tests modelled on OTP's own test suites."""
