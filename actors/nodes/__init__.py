"""The workers under `flurm_node_sup`, which send the leader's requests to nodes and sruns.

Start with `agent`, through which every request goes. `actors.node_manager` decides whether each node is alive.
"""
