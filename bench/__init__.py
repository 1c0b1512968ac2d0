"""Performance benchmarks for FLURM. Start reading at `__main__` and `compare`.

The benchmarks may import any FLURM package and `tests.support`. No FLURM package imports them.
"""
