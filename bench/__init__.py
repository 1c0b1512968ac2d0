"""Performance benchmarks for FLURM. Start reading at `__main__` and `compare`."""
