"""Tests that run actors, Raft or whole clusters on the deterministic simulator.

Time is virtual and faults are drawn from a seed, so the same seed reproduces a failure.
"""
