"""Services that the controller's actors use.

Start with `rpc`, which serves Slurm requests, and `agent`, which sends RPCs to nodes. `ha` and `peers` connect the
controllers to each other, and `join` adds hosts to a cluster.

This package may import `flurm.accounting` and the layers below it, but not `flurm.client` or `flurm.node`.
"""
