"""FLURM on the real NVIDIA GPUs of this machine (`make gpu`)."""
