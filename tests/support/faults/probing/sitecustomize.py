"""Starts the thread probe in each daemon that has this directory on its PYTHONPATH."""

import sys

if {"foreground", "--foreground", "flurm.cli.slurmdbd"} & set(sys.orig_argv):
    from tests.support.faults.thread_probe import start_probe

    start_probe()
