"""The leader's view of GPU use. Start reading at `samples`.

    flurmd --GpuReport--> samples --> listing --> `flurm gpus`, web UI, metrics
                                  \\-> decisions --> Raft log (`flurm.core.gpu_use`)

Samples live only in the leader's memory. The log gets an entry when a GPU becomes occupied or free, and when a job is
warned or ended. A new leader starts without samples, so idle times start again.
"""
