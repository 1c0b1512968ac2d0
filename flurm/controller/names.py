"""The registered names of the controller's actors, for use as message targets."""

from flurm.bridge import handler_results

JOB_MANAGER = handler_results.JOB_MANAGER
CONSENSUS = "flurm_consensus"
STATE_MANAGER = "flurm_state_manager"
NODE_MANAGER = "flurm_node_manager"
CALENDAR = "flurm_calendar"
COMPLETION_RECORDER = "flurm_completion_recorder"
CONFIG_PROPOSER = "flurm_config_proposer"
HOOK_RUNNER = "flurm_hook_runner"
JOB_TIMERS = "flurm_job_timers"
LEASE_MANAGER = "flurm_lease_manager"
TRIGGER_MONITOR = "flurm_trigger_monitor"
NODE_AGENT = "flurm_node_agent"
FAILURE_PROBER = "flurm_failure_prober"
HEALTH_SCHEDULER = "flurm_health_scheduler"
JOB_RECONCILER = "flurm_job_reconciler"
STEP_WAKER = "flurm_step_waker"
QUEUE_MANAGER = "flurm_queue_manager"
SCHEDULER = "flurm_scheduler_engine"
PLUGIN_SUP = "flurm_sched_plugin_sup"
FEDERATION_MANAGER = "flurm_federation_manager"
