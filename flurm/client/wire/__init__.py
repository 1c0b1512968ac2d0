"""Tools that record, verify and describe Slurm protocol traffic. Start with `recordings`."""
