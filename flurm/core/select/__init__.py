"""Node selection, as in select/cons_tres: which nodes, cores, GRES and licenses a job gets.

Start with `placement`, the entry point. `request` and `demand` describe a job's needs, `free_resources` the available
resources, and `packing` chooses the nodes.

May import only `flurm.core` and `flurm.util`.
"""
