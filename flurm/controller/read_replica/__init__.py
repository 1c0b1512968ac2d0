"""The read replica, a child process that follows the committed log and does the work that needs no decision.

    state manager --Applied--> feeder --Load, Follow, Read--> replica (another OS process)
                                 ^  \\--accounting events--> outbox
    handlers, web UI --Read-----/

The feeder sends the replica a snapshot and then every applied entry. A read passes through the feeder behind the
entries that were applied before it, so it sees every acknowledged change. The replica holds no keys and nothing that
cannot be rebuilt: whatever it does not answer, the controller does itself, with the same function.

Start with `client`, which the rest of the controller uses. `listings` serves RPCs, `history` derives and stores
accounting records, `view` is what a read can see, `warming` prepares listings, and `demand` decides when a replica
runs. The actors are `actors.read_replica.feeder` and `actors.read_replica.replica`.

The import rules of `flurm.controller` apply here too.
"""
