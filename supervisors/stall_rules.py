"""How long each actor may go without progress, and what the watchdog (`flurm.watchdog`) may then do.

The keys are registered names, or class names for actors without a fixed name. Connection handlers, accounting sessions
and federation connections have no rule and are only reported, because each serves one peer and may wait for that peer,
a name service or a database.
"""

from flurm.watchdog.policy import StallRule

_MANAGER = StallRule(10, 20, is_essential=True)
_SLOW_MANAGER = StallRule(30, 60, is_essential=True)
_AUXILIARY = StallRule(30, 60)

CONTROLLER = {
    # A late write could overwrite its successor's vote. The other controllers elect a new leader by themselves.
    "flurm_consensus": StallRule(10, 120, can_restart=False, is_essential=True),
    # It may be loading a snapshot that is far larger than the state by which the timeouts are scaled.
    "flurm_state_manager": StallRule(10, 120, is_essential=True),
    "flurm_job_manager": _MANAGER,
    "flurm_node_manager": _MANAGER,
    "flurm_node_agent": _MANAGER,
    "flurm_job_reconciler": _MANAGER,
    "flurm_failure_prober": _AUXILIARY,
    "flurm_step_waker": _AUXILIARY,
    "flurm_health_scheduler": _AUXILIARY,
    "flurm_directory_checker": _AUXILIARY,
    "flurm_gpu_monitor": _AUXILIARY,
    "flurm_partition_manager": _MANAGER,
    "flurm_queue_manager": _SLOW_MANAGER,
    "flurm_config_proposer": _MANAGER,
    "flurm_hook_runner": _MANAGER,
    "flurm_calendar": _MANAGER,
    "flurm_lease_manager": _MANAGER,
    "flurm_job_timers": _MANAGER,
    "flurm_trigger_monitor": _AUXILIARY,
    "flurm_completion_recorder": _AUXILIARY,
    "flurm_blob_collector": _AUXILIARY,
    "flurm_scheduler_engine": _SLOW_MANAGER,
    "SchedulerPlugin": _AUXILIARY,  # The scheduler engine falls back to the next plugin.
    "flurm_protocol_decoder": _AUXILIARY,
    "flurm_protocol_encoder": _AUXILIARY,
    "flurm_prometheus_exporter": _AUXILIARY,
    "flurm_tracer": _AUXILIARY,
    "flurm_health_checker": StallRule(10, 20),
    "flurm_bookkeeper": _AUXILIARY,
    "flurm_replica_feeder": StallRule(10, 20),
    # The controller works without it. Its timeouts must allow for loading a snapshot.
    "flurm_read_replica": StallRule(15, 20, affects_health=False),
    "flurm_gateway_keeper": _AUXILIARY,
    "flurm_code_keeper": _AUXILIARY,
    "flurm_gateway": StallRule(30, 60, affects_health=False),
    "flurm_federation_manager": _AUXILIARY,
    "flurm_replica_checker": _AUXILIARY,
    "flurm_storage_checker": _AUXILIARY,
}
FLURMD = {
    # A late write to the spool or the launcher could start a job that its successor does not know.
    "flurmd_steps": StallRule(30, 300, can_restart=False, is_essential=True),
    "flurmd_reporter": _MANAGER,
    "flurmd_leases": _AUXILIARY,
    "flurmd_gpus": _AUXILIARY,
    "flurmd_copies": _AUXILIARY,
    "flurmd_storage": _AUXILIARY,
    "flurmd_scrubber": _AUXILIARY,
    "flurmd_conversions": _AUXILIARY,
    "flurmd_sruns": _SLOW_MANAGER,
    # It waits for HealthCheckProgram, and for each controller in turn.
    "flurmd_registrar": StallRule(300, 600),
    "Handler": StallRule(60, 300),
}
FLURMDBD = {
    "flurm_bookkeeper": _MANAGER,  # It waits for the database on another thread.
    "flurmdbd_porter": _SLOW_MANAGER,
}
