"""Checks of which commands the leader may propose under the active machine version.

During a rolling upgrade, older controllers cannot decode or execute newer commands and fields. The bridge, the
scheduler and the actors ask these predicates before they use one. Rules of the state machine never do: they are
replaced as a whole (`flurm.core.compat.dispatch`).
"""

from flurm.core.records.cluster import Cluster


def supports_exact_end_time(cluster: Cluster) -> bool:
    """Return whether an update can set a running job's EndTime to the second."""
    return cluster.machine_version >= 2


def supports_suspend(cluster: Cluster) -> bool:
    """Return whether jobs can be suspended and resumed, on request or by gang scheduling."""
    return cluster.machine_version >= 2


def supports_crontabs(cluster: Cluster) -> bool:
    """Return whether the state can store crontabs."""
    return cluster.machine_version >= 2


def supports_granted_priority(cluster: Cluster) -> bool:
    """Return whether a submission can carry a priority that a job_submit plugin has granted."""
    return cluster.machine_version >= 2


def supports_steps(cluster: Cluster) -> bool:
    """Return whether the active state machine version supports job steps."""
    return cluster.machine_version >= 2


def supports_hetjobs(cluster: Cluster) -> bool:
    """Return whether heterogeneous jobs can be submitted."""
    return cluster.machine_version >= 2


def supports_logins(cluster: Cluster) -> bool:
    """Return whether jobs can record the web login that submitted them, and logins can be revoked."""
    return cluster.machine_version >= 2


def supports_future_node_claims(cluster: Cluster) -> bool:
    """Return whether a daemon can claim a FUTURE node."""
    return cluster.machine_version >= 2


def supports_node_labels(cluster: Cluster) -> bool:
    """Return whether a registration can set a node's Extra, InstanceId and InstanceType."""
    return cluster.machine_version >= 2


def supports_reported_gres(cluster: Cluster) -> bool:
    """Return whether a registration can list the node's devices."""
    return cluster.machine_version >= 2


def supports_memory_tolerance(cluster: Cluster) -> bool:
    """Return whether a node may register with a percentage of its configured memory."""
    return cluster.machine_version >= 2


def supports_fast_completion(cluster: Cluster) -> bool:
    """Return whether one command can report both the end of a batch script and the node's cleanup."""
    return cluster.machine_version >= 2


def supports_reservations(cluster: Cluster) -> bool:
    """Return whether reservations can be created and updated."""
    return cluster.machine_version >= 2


def supports_user_exclusive_nodes(cluster: Cluster) -> bool:
    """Return whether nodes can be exclusive to one user."""
    return cluster.machine_version >= 2


def supports_deadline_time_limits(cluster: Cluster) -> bool:
    """Return whether a job's deadline shortens its implicit time limit when it starts."""
    return cluster.machine_version >= 2


def supports_usage_decay(cluster: Cluster) -> bool:
    """Return whether usage can be decayed and priorities recalculated."""
    return cluster.machine_version >= 2


def supports_pending_signals(cluster: Cluster) -> bool:
    """Return whether the state can store a job's undelivered signals."""
    return cluster.machine_version >= 2


def supports_definition_digests(cluster: Cluster) -> bool:
    """Return whether every possible leader understands the extended configuration fingerprint.

    It includes a digest of the configuration's definitions.
    """
    return cluster.machine_version >= 3


def supports_holds_in_plans(cluster: Cluster) -> bool:
    """Return whether the scheduler's plan can hold a job that exceeds the scheduling budget."""
    return cluster.machine_version >= 3


def supports_partition_priorities(cluster: Cluster) -> bool:
    """Return whether a job has a separate priority in each of its partitions."""
    return cluster.machine_version >= 4


def supports_qos_lists(cluster: Cluster) -> bool:
    """Return whether a job can request several QOS."""
    return cluster.machine_version >= 4


def supports_fault_tolerance(cluster: Cluster) -> bool:
    """Return whether jobs can have retries, leases and a run history, and nodes can be quarantined."""
    return cluster.machine_version >= 5


def supports_named_topologies(cluster: Cluster) -> bool:
    """Return whether nodes and partitions can have a `Topology=`."""
    return cluster.machine_version >= 6


def supports_block_options(cluster: Cluster) -> bool:
    """Return whether jobs can have segments, and jobs and partitions can have exclusive blocks."""
    return cluster.machine_version >= 6


def supports_task_licenses(cluster: Cluster) -> bool:
    """Return whether jobs can request licenses in --tres-per-task."""
    return cluster.machine_version >= 6


def supports_gpu_health_check(cluster: Cluster) -> bool:
    """Return whether the GPU health check can drain a node without quarantine."""
    return cluster.machine_version >= 7


def supports_gpu_use(cluster: Cluster) -> bool:
    """Return whether the state can record occupied GPUs, and jobs can be warned and ended for idle GPUs."""
    return cluster.machine_version >= 7


def supports_host_credentials(cluster: Cluster) -> bool:
    """Return whether hosts can enrol a credential, and the cluster's keys can be replaced."""
    return cluster.machine_version >= 7


def supports_personal_credentials(cluster: Cluster) -> bool:
    """Return whether users can log in from outside the cluster."""
    return cluster.machine_version >= 7


def supports_notifications(cluster: Cluster) -> bool:
    """Return whether users can store notification destinations, and jobs can have --notify."""
    return cluster.machine_version >= 7


def supports_managed_config(cluster: Cluster) -> bool:
    """Return whether the state can store revisions of the configuration."""
    return cluster.machine_version >= 5


def supports_gres_sharing_modes(cluster: Cluster) -> bool:
    """Return whether a registration can carry the gres.conf flags one_sharing and all_sharing."""
    return cluster.machine_version >= 6


def supports_reserved_ports(cluster: Cluster) -> bool:
    """Return whether steps can reserve ports."""
    return cluster.machine_version >= 6


def supports_node_suspend_times(cluster: Cluster) -> bool:
    """Return whether a node can have its own SuspendTime."""
    return cluster.machine_version >= 6


def supports_power_actions(cluster: Cluster) -> bool:
    """Return whether a reboot request can name a PowerAction."""
    return cluster.machine_version >= 6


def supports_new_cluster_settings(cluster: Cluster) -> bool:
    """Return whether all controllers know the settings of a new cluster, such as `proportional_defaults`."""
    return cluster.machine_version >= 7


def supports_code_snapshots(cluster: Cluster) -> bool:
    """Return whether a job can have a code snapshot, and a node can report that it unpacks them."""
    return cluster.machine_version >= 7


def supports_container_images(cluster: Cluster) -> bool:
    """Return whether a job can have a container image, and a node can report its container runtime."""
    return cluster.machine_version >= 7


def supports_outage_recovery(cluster: Cluster) -> bool:
    """Return whether commands can carry what the leader knows about runs that an outage or a dead node has ended."""
    return cluster.machine_version >= 7


def supports_user_names(cluster: Cluster) -> bool:
    """Return whether crontabs and notification destinations can record their owner's name."""
    return cluster.machine_version >= 8


def supports_coordinator_limits(cluster: Cluster) -> bool:
    """Return whether an association can record which of its limits a coordinator set."""
    return cluster.machine_version >= 8


def supports_reported_end_times(cluster: Cluster) -> bool:
    """Return whether the report of a script's or step's end can say when that was."""
    return cluster.machine_version >= 8


def supports_lost_runs(cluster: Cluster) -> bool:
    """Return whether a job can wait for the nodes that it has lost, and its owner can end that wait."""
    return cluster.machine_version >= 8
