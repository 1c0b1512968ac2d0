"""Tests of the slurmrestd-compatible REST API."""
