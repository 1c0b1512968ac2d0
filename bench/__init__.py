"""Performance benchmarks for FLURM. Start reading at `breadth` and `site_load`.

The benchmarks may import any FLURM package and `tests.support`. No FLURM package imports them.
"""
