"""Support for tests of the node daemon, flurmd."""
