"""The messages allowed between actors. See docs/decisions/005-actor-communication.md.

The matrix has five components, most of which cover several processes. Protocol is the acceptor pool with its connection
handlers, decoder and encoder. State is the state manager and the consensus process through which it writes.
A manager includes the workers that share its work.

"sync" means a request with a reply. No actor blocks its mailbox to wait for the reply, so the message is either a call
or a cast that carries a reply address. "async" is never a call.
"""

from tests.support.faults.supervision_tree import CHILDREN

PROTOCOL, JOBS, NODES, SCHEDULER, STATE = "Protocol", "JobManager", "NodeManager", "SchedulerEngine", "StateManager"

COMPONENT = {
    "connection handler": PROTOCOL,
    "flurm_acceptor_pool": PROTOCOL,
    "flurm_protocol_decoder": PROTOCOL,
    "flurm_protocol_encoder": PROTOCOL,
    "flurm_job_manager": JOBS,
    **dict.fromkeys(CHILDREN["flurm_job_sup"], JOBS),
    "flurm_node_manager": NODES,
    **dict.fromkeys(CHILDREN["flurm_node_sup"], NODES),
    "flurm_scheduler_engine": SCHEDULER,
    "flurm_state_manager": STATE,
    "flurm_consensus": STATE,
}

SYNC, ASYNC = frozenset({"call", "cast", "info"}), frozenset({"cast", "info"})

MATRIX = {
    (PROTOCOL, JOBS): SYNC,
    (JOBS, PROTOCOL): SYNC,
    (JOBS, NODES): ASYNC,
    (JOBS, SCHEDULER): ASYNC,
    (JOBS, STATE): SYNC,
    (NODES, JOBS): ASYNC,
    (NODES, SCHEDULER): ASYNC,
    (NODES, STATE): SYNC,
    (SCHEDULER, JOBS): ASYNC,
    (SCHEDULER, NODES): ASYNC,
    (SCHEDULER, STATE): SYNC,
    (STATE, JOBS): SYNC,
    (STATE, NODES): SYNC,
    (STATE, SCHEDULER): SYNC,
}
"""The allowed message kinds by (sender, receiver). Pairs that may not communicate are absent."""

EXTRA_ACTOR_PAIRS = {
    # Partition requests go to the partition manager, which writes state like the other managers. The engine requests
    # the queue order from the queue manager.
    (PROTOCOL, "flurm_partition_manager"): SYNC,
    ("flurm_partition_manager", STATE): SYNC,
    (SCHEDULER, "flurm_queue_manager"): SYNC,
    # The engine requests a plan from a scheduler plugin, and starts plugins that are not running.
    (SCHEDULER, "flurm_sched_fifo"): SYNC,
    (SCHEDULER, "flurm_sched_backfill"): SYNC,
    (SCHEDULER, "flurm_sched_fairshare"): SYNC,
    (SCHEDULER, "flurm_sched_plugin_sup"): SYNC,
    # Actors send their spans to the tracer.
    (PROTOCOL, "flurm_tracer"): ASYNC,
    (SCHEDULER, "flurm_tracer"): ASYNC,
    (NODES, "flurm_tracer"): ASYNC,
    # Applied entries and reads reach the read replica only through its feeder.
    (STATE, "flurm_replica_feeder"): ASYNC,
    (PROTOCOL, "flurm_replica_feeder"): SYNC,
    ("flurm_replica_feeder", "flurm_read_replica"): SYNC,
    ("flurm_gateway_keeper", "flurm_gateway"): ASYNC,
}
"""Pairs of actors that are in the documented supervision tree but have no row in the matrix."""

NON_ACTOR_PAIRS = {
    # Threads that are not actors: timers, the log writer, the node agents, the HTTP server and the application.
    ("timer or thread", STATE): ASYNC,
    ("timer or thread", JOBS): SYNC,
    ("timer or thread", NODES): ASYNC,
    ("timer or thread", SCHEDULER): ASYNC,
    ("timer or thread", PROTOCOL): SYNC,
    ("timer or thread", "flurm_health_checker"): SYNC,
    ("timer or thread", "flurm_tracer"): SYNC,
    ("timer or thread", "flurm_bookkeeper"): ASYNC,
    ("timer or thread", "flurm_storage_checker"): ASYNC,
    ("timer or thread", "flurm_replica_feeder"): SYNC,
    ("timer or thread", "flurm_gateway_keeper"): SYNC,
    ("timer or thread", "flurm_code_keeper"): ASYNC,
}


def component_of(process: str) -> str:
    """Return the matrix component of a process, given its name as reported by `System.tap`."""
    if not process:
        return "timer or thread"
    if process.startswith("<"):
        process = "connection handler"  # the only unnamed processes
    return COMPONENT.get(process, process)


def is_allowed(sender: str, receiver: str, kind: str) -> bool:
    """Return whether the sender may send this kind of message to the receiver."""
    pair = component_of(sender), component_of(receiver)
    return pair[0] == pair[1] or kind in {**MATRIX, **EXTRA_ACTOR_PAIRS, **NON_ACTOR_PAIRS}.get(pair, ())
