"""What `srun`, `salloc`, `sattach` and `sbcast` have in common.

Unlike other commands these are called back, and talk to nodes. Each has one thread that decides, and that reads one
queue (`inbox`): messages of daemons, signals, and word from the threads that carry input and output (`streams`).
"""
