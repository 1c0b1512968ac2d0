"""Tests of multi-cluster operation."""
