"""Tests of hot code loading and upgrades."""
