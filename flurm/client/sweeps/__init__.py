"""Sweeps: job arrays whose tasks differ in their parameters, and the table of their results.

parameters   the values of each task (start here), from `--grid` options; `csv_rows` reads them from a file
script       the batch script, which is the only place that stores them
results      the table of `flurm results`; `metrics` reads the tasks' files for it
"""
