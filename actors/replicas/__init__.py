"""Detection and repair of a controller whose state differs from that of the other controllers.

Raft guarantees that all members have the same log, but not that they derive the same state from it: a faulty release or
a change made in the console can make one replica differ. Start reading at `actors.replicas.verifier`.
`actors.replicas.comparison` holds the pure decisions, `actors.replicas.repair` the state transfer, and
`actors.replicas.checker` the process that schedules the work.
"""
