"""Pure conversion of a running slurmctld's state to a FLURM cluster, for `flurm import`.

Start with `cluster`, which builds the result on the nodes and partitions of slurm.conf and notes all omissions.

- `snapshot`: the data fetched from slurmctld.
- `job_state_file`: job details that slurmctld stores but does not report.
- `jobs`, `allocations`, `arrays`, `dependencies`: conversion of one job.
- `job_import`, `builder`: adding a job, with its script and notes, to the cluster under construction.
- `nodes_partitions`: node states and run-time changes to partitions.
- `unsupported`: options that FLURM would have rejected.

May import `flurm.migrate` and the layers below it, chiefly `flurm.bridge`, `flurm.core` and `protocol`.
"""
