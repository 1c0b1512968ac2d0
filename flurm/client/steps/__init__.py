"""Code shared by `srun`, `salloc`, `sattach` and `sbcast`.

Unlike other commands, these receive callbacks and talk to nodes. Each has one main thread that reads a single event
queue of daemon messages, signals and notifications from the I/O threads (`streams`). Start with `inbox`, which
implements that queue.

The import rules of `flurm.client` apply here too.
"""
