"""The directory that `flurm.node.snapshot_paths` puts on a job's PYTHONPATH. It must hold nothing else."""
