"""PMIx support (`srun --mpi=pmix`), through which Open MPI tasks find each other.

Each node of a step runs the host's libpmix as a server in a process of the user, so root neither loads the library nor
parses the tasks' messages. Start with `server`, which is that process. `library` binds libpmix, and `fences` exchanges
data between a step's servers.

The import rules of `flurm.node` apply here too.
"""
