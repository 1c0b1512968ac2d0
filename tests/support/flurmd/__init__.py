"""Tests of the node daemon, flurmd."""
