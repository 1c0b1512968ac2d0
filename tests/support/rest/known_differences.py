"""The fields in which FLURM's REST responses may differ from slurmrestd's, each with its reason."""

import re

VOLATILE_FIELDS = re.compile(
    r"""last_update | slurm_conf_meta\.LastUpdate | last_backfill | .*latency
    | nodes\.(cpu_load|free_mem) | jobs\.last_sched_evaluation
    | jobs(\.steps)?\.time\.(elapsed|planned) | shares\.shares\.(usage|tres\.(usage|run_seconds)\.value)
    | statistics\.(req_time|job_states_ts|rpcs_by|RPCs|users|schedule_cycle|schedule_exit|bf_(?!table_size_mean))""",
    re.VERBOSE,
)
"""Values that change between requests. Their keys and types are still compared."""
KNOWN_DIFFERENCES = {
    "meta.plugin.name": "FLURM reports its own name",
    "meta.client": "the client of FLURM is the user, not a socket of slurmrestd",
    "warnings": "FLURM words them differently and does not warn about numbers sent as strings",
    "partitions.defaults.job": "slurmrestd leaves it empty",
    "statistics.bf_table_size_mean": "slurmrestd does not report the mean of bf_table_size_sum",
    "slurm_conf.CpuFreqGovernors": "slurmrestd leaves it empty",
    "clusters.rpc_version": "it is the client's protocol version",
}
KNOWN_DIFFERENCES_BY_REQUEST = {
    ("jobs.job_id", "jobs/state/"): "a task is identified by its array's ID, as in v0.0.40",
    ("associations.id", "v0.0.4[12]"): "slurmrestd reports 0",
    ("jobs.association", "v0.0.4[345]"): "slurmrestd leaves account and user empty",
    ("jobs.shared", "v0.0.45"): "slurmrestd leaves `none` out",
    ("shares.shares.fairshare.level", "24.11"): "Infinity is invalid JSON, so FLURM follows 26.05",
    ("meta.slurm", "24.11.*v0.0.42"): "both releases serve v0.0.42, and FLURM answers as the newer",
    ("nodes.tres_weighted", "24.11.*v0.0.42"): "both releases serve v0.0.42, and FLURM answers as the newer",
    ("statistics.parts_packed", "24.11.*v0.0.42"): "both releases serve v0.0.42, and FLURM answers as the newer",
    ("nodes.partitions", "24.11.*node/n4"): "asked for one node, 24.11 reports the partitions of the first",
    ("jobs.standard_", "26.05.*v0.0.42"): "26.05 leaves the default file out, 24.11 reports it",
    ("jobs.time.", "slurmdb/.*/jobs($|.*true)"): "slurmrestd truncates times to now, even if the query sets a flag",
    (
        "jobs.steps.time.",
        "slurmdb/.*/jobs($|.*true)",
    ): "slurmrestd truncates times to now, even if the query sets a flag",
}


def is_known_difference(field: str, expected, actual, request: str) -> bool:
    if VOLATILE_FIELDS.match(field):
        return type(expected) is type(actual)
    if field.startswith(tuple(KNOWN_DIFFERENCES)):
        return True
    return any(
        field.startswith(prefix) and re.search(pattern, request) for prefix, pattern in KNOWN_DIFFERENCES_BY_REQUEST
    )
