"""Support for tests of the public Python API and the commands built on it."""
