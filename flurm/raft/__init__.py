"""A pure Raft implementation: events go in and effects come out, with no clocks, files, threads or sockets.

The driver (an actor, a test or a simulator) passes in one event at a time and executes the effects in order. Start with
``server``.

    server     dispatches events to the rules        member     the state of one member
    events     the inputs of a server                effects    the outputs of a server
    messages   the RPCs between members              records    entries, hard state, configurations
    log        the in-memory part of the log         progress   a leader's view of another member
    quorum     simple and joint majorities           limits     timeouts and size limits

The rules are in ``election``, ``following``, ``replication``, ``membership``, ``snapshotting``, ``reads``,
``transfer``, ``machine_versions`` and ``joining``. ``placement`` decides which membership changes a leader requests.

This package may import no other FLURM package except ``flurm.util``.
"""
