"""Support for tests of GPUs and other GRES, CPU binding, cgroup confinement and heterogeneous jobs."""
