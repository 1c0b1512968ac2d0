"""Support for tests that run controllers and their actors on the deterministic simulator."""
