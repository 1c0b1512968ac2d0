"""Tests of the cluster's TLS certificates."""
