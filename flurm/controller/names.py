"""The registered names of the controller's actors, for use as message targets."""

from flurm.bridge.handler_results import JOB_MANAGER

__all__ = [
    "CONSENSUS", "FEDERATION_MANAGER", "JOB_MANAGER", "NODE_MANAGER", "PLUGIN_SUP", "QUEUE_MANAGER", "SCHEDULER",
    "STATE_MANAGER",
]  # fmt: skip

CONSENSUS = "flurm_consensus"
STATE_MANAGER = "flurm_state_manager"
NODE_MANAGER = "flurm_node_manager"
QUEUE_MANAGER = "flurm_queue_manager"
SCHEDULER = "flurm_scheduler_engine"
PLUGIN_SUP = "flurm_sched_plugin_sup"
FEDERATION_MANAGER = "flurm_federation_manager"
