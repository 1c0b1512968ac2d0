"""Calls of Python functions on a cluster: the worker's side, and the line to it. `flurm.api.executor` is the other.

A worker is a process in a job. It connects to the program that has submitted the job, and is given one call after
another; so a call costs a round trip and no job, and neither needs the other's files. What travels are pickles, which
run code: nothing is unpickled that was not sealed with the secret in the job's environment.

Workers start often, so nothing here imports the rest of FLURM.
"""
