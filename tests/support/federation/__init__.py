"""Tests of federated scheduling."""
