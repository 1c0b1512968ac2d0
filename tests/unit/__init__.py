"""Fast tests of single components, with one directory per subject. `make unit` runs them.

They need no root, Slurm, munge, compiler or other system package. Tests that do belong in `tests/integration`.
"""
