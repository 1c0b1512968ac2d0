"""Fencing: two runs of a job never execute at the same time.

With --fence, a node executes a run only while it holds a lease, which it counts from the moment at which it sent its
request. The leader confirms its leadership before it answers, and counts from the moment of the answer, so the leader's
view of a lease always ends after the node's. The job stays COMPLETING, and cannot start again, until each node has
released its lease or the lease has expired in the leader's view.

`leases` defines the replicated record of a run and which nodes are entitled to a lease. `grants` is the leader's
in-memory table of renewals, and `rules` applies the commands that it proposes. The node's side is in
`flurm.node.lease_state`, and specs/Fencing.tla models the protocol.

Without a slurm.conf, any other job stays COMPLETING until its nodes have confirmed that the run is gone (`lost_runs`).
"""
