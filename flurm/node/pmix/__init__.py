"""PMIx (`srun --mpi=pmix`): how the tasks of Open MPI find each other.

Each node of a step has a server, which is the machine's libpmix in a process of the user beside the tasks: root loads
nothing and reads nothing that tasks say. `library` is what is called of libpmix, `server` that process, and `fences`
how the servers of a step exchange what their tasks have put. Standard library only.
"""
