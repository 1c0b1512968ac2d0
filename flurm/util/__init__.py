"""Helpers for threads, signals, files and logging that know nothing about a cluster.

The modules can be read in any order.

This package may import no other FLURM package.
"""
