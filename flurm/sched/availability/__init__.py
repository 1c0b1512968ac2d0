"""The data structures and searches behind `flurm.sched.timeline`.

- `node_profile`: one node's free resources as a step function of time.
- `profiles`: the profiles of all nodes, and an index of their free slots. Both are reused across scheduling cycles.
- `earliest_start`: the search for a job's earliest start.
- `immediate_fit`: the test for nodes on which a job may start now.
"""
