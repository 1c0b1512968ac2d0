"""Support for tests of job launch and step daemons on a node, `flurm.node`."""
