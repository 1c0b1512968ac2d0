"""Tests of the public Python API and the commands built on it."""
