"""Support for tests of SPANK plugin support. Most use the test plugin probe.c."""
