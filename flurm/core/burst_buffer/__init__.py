"""Burst buffers: fast storage that a job's data is staged into before it runs and out of afterwards.

The site's burst_buffer.lua does the work. This package decides when each of its functions is called:

    pending --pool has space--> staging-in --> staged-in --nodes--> pre-run --> running
    running --run ends--> post-run --> staging-out --> teardown --> complete

A job that ends before running, or with --hurry, goes directly to teardown. A requeued job completes all stages and then
starts over. Each call is an entry in `Cluster.programs`, so a new leader repeats unfinished calls. From stage-in until
completion, the job is in `Cluster.buffers`, occupies pool space and cannot be purged.

Start with `stages`, which makes the calls. `pools` tracks space, and `script_results` handles results and periodic
calls.

May import only `flurm.core` and `flurm.util`.
"""
