"""Tests that run the deterministic simulator."""
