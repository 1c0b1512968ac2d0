"""Settings and environments for Prolog, Epilog and the other site programs. Nothing is run here.

`program_settings` reads the configuration, and `expand_program_patterns` resolves patterns on this node. The
environments match those recorded from slurmd 22.05 (tests/data/node/program_environments.json). None of flurmd's own
variables, not even PATH, reaches Prolog, Epilog or HealthCheckProgram.
"""

import os
from pathlib import Path

import msgspec

from flurm.config import Config
from flurm.config.discovery import CLIENT_CONF, is_started
from flurm.config.values import strings
from flurm.node.launch.propagation import Propagation
from flurm.slurm.launch.environment import compress_counts, expand_counts
from flurm.slurm.launch.sections import SpankStackSettings

HEALTH_CHECK_TIMEOUT_S = 60.0
DEFAULT_UNKILLABLE_TIMEOUT_S = 60.0
SPANK_MARKER = "SPANK"
"""The first entry in the list of prologs or epilogs if a SPANK plugin has the corresponding hook."""


class ProgramSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The slurm.conf settings for job launch and for programs such as Prolog and Epilog.

    An empty path means no program, and a timeout of None means no limit. `serial` runs one prolog or epilog at a time.
    `holds` holds a job that is requeued after a prolog failure. `login_required` keeps a job from running without the
    login environment it requested. `appends` makes append the default --open-mode.
    """

    slurm_conf: str = ""
    user_state_dir: str = ""
    """The state directory of an unprivileged flurmd, where the controller writes a slurm.conf for the user's jobs."""
    command_dir: str = ""
    """The directories with uv, srun and the other commands, for the end of jobs' PATH."""
    conf_dir: str = ""
    """The directory of oci.conf, gres.conf and related files."""
    prolog: tuple[str, ...] = ()
    epilog: tuple[str, ...] = ()
    task_prolog: str = ""
    task_epilog: str = ""
    health_check: str = ""
    reboot: str = ""
    unkillable: str = ""
    prolog_timeout_s: float | None = None
    epilog_timeout_s: float | None = None
    health_check_timeout_s: float = HEALTH_CHECK_TIMEOUT_S
    unkillable_s: float = DEFAULT_UNKILLABLE_TIMEOUT_S
    serial: bool = False
    holds: bool = True
    login_required: bool = False
    appends: bool = False
    requires_work_dir: bool = False
    vsize_percent: int = 0
    use_pam: bool = False
    propagation: Propagation = Propagation()
    spank: SpankStackSettings = {}
    """The SPANK settings, if the site has plugins: `plugins` (from plugstack.conf), `slurm_conf` and the log
    `level`.
    """

    def conf_for_jobs(self) -> str:
        """Return the SLURM_CONF for jobs, which lets commands find the cluster even if a script changes HOME.

        It can be empty, since a cluster run by root needs none.
        """
        if self.slurm_conf or not (self.user_state_dir and is_started(self.user_state_dir)):
            return self.slurm_conf
        return f"{self.user_state_dir}/{CLIENT_CONF}"


class PrologJobInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The job information that is exported to a prolog or epilog.

    `cpus_per_node` is run-length encoded. Empty strings are not exported.
    """

    job_id: int
    uid: int
    gid: int
    het_job_id: int = 0
    user_name: str = ""
    partition: str = ""
    node_list: str = ""
    node_count: int = 1
    cpus_per_node: tuple[int, ...] = ()
    cpu_count_reps: tuple[int, ...] = ()
    task_count: int = 0
    sharing: str = ""
    exclusive: str = ""
    core_spec_count: str = ""
    core_spec_type: str = ""
    restart_count: int = 0
    work_dir: str = ""
    account: str = ""
    comment: str = ""
    constraints: str = ""
    extra: str = ""
    licenses: str = ""
    reservation: str = ""
    std_in: str = ""
    std_out: str = ""
    std_err: str = ""
    start_s: int = 0
    end_s: int = 0
    gres_env: dict[str, str] = {}
    spank_env: dict[str, str] = {}
    """The job control variables set by SPANK plugins in the user's command."""


def program_settings(config: Config) -> ProgramSettings:
    """Extract the site programs and job launch settings from the configuration.

    Relative Prolog and Epilog paths are resolved beside slurm.conf, where a configless controller sends them.
    """
    conf_dir = Path(config.slurm_conf or "/").parent
    return ProgramSettings(
        slurm_conf=config.slurm_conf or (f"{config.state_dir}/{CLIENT_CONF}" if config.host_role else ""),
        user_state_dir=str(Path(config.state_dir).absolute()) if os.geteuid() else "",
        conf_dir=str(Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").parent),
        prolog=tuple(str(conf_dir / pattern) for pattern in config.prolog),
        epilog=tuple(str(conf_dir / pattern) for pattern in config.epilog),
        task_prolog=config.task_prolog or "",
        task_epilog=config.task_epilog or "",
        health_check=config.health_check_program or "",
        reboot=config.reboot_program or "",
        unkillable=config.unkillable_step_program or "",
        prolog_timeout_s=config.prolog_limit_s or None,
        epilog_timeout_s=config.epilog_limit_s or None,
        health_check_timeout_s=config.health_check_timeout or HEALTH_CHECK_TIMEOUT_S,
        unkillable_s=config.unkillable_step_timeout or DEFAULT_UNKILLABLE_TIMEOUT_S,
        serial="serial" in config.prolog_flags,
        holds=not config.nohold_on_prolog_fail,
        login_required=config.no_env_cache or config.requeue_setup_env_fail,
        appends=config.job_file_append,
        requires_work_dir=not config.slurm_conf,
        vsize_percent=config.vsize_factor,
        use_pam=config.use_pam,
        propagation=Propagation(
            strings(config.propagate_resource_limits.upper()),
            strings((config.propagate_resource_limits_except or "").upper()),
            config.propagate_prio_process,
        ),
    )


def prolog_environment(job: PrologJobInfo, node_name: str, cluster_name: str, slurm_conf: str) -> dict[str, str]:
    """Return the environment for a Prolog."""
    return _common_environment(job, node_name, cluster_name, slurm_conf, "prolog_slurmd")


def epilog_environment(
    job: PrologJobInfo, node_name: str, cluster_name: str, slurm_conf: str, *, exit_status: int, derived_status: int
) -> dict[str, str]:
    """Return the environment for an Epilog. Both statuses are in wait(2) format."""
    return _common_environment(job, node_name, cluster_name, slurm_conf, "epilog_slurmd") | {
        "SLURM_JOB_DERIVED_EC": str(derived_status),
        "SLURM_JOB_EXIT_CODE": str(exit_status),
        "SLURM_JOB_EXIT_CODE2": f"{exit_status >> 8 & 0xFF}:{exit_status & 0x7F}",
    }


def health_environment(node_name: str) -> dict[str, str]:
    """Return the environment for HealthCheckProgram."""
    return {"SLURMD_NODENAME": node_name}


def _common_environment(
    job: PrologJobInfo, node_name: str, cluster_name: str, slurm_conf: str, context: str
) -> dict[str, str]:
    """Return the variables that Prolog and Epilog share. `context` is SLURM_SCRIPT_CONTEXT."""
    cpus = compress_counts(expand_counts(job.cpus_per_node, job.cpu_count_reps))
    always = {
        "SLURMD_NODENAME": node_name,
        "SLURM_CLUSTER_NAME": cluster_name,
        "SLURM_JOBID": str(job.job_id),
        "SLURM_JOB_GID": str(job.gid),
        "SLURM_JOB_ID": str(job.job_id),
        "SLURM_JOB_NODELIST": job.node_list,
        "SLURM_JOB_NUM_NODES": str(job.node_count),
        "SLURM_JOB_RESTART_COUNT": str(job.restart_count),
        "SLURM_JOB_UID": str(job.uid),
        "SLURM_JOB_USER": job.user_name,
        "SLURM_NODELIST": job.node_list,
        "SLURM_SCRIPT_CONTEXT": context,
        "SLURM_UID": str(job.uid),
    }
    optional = {
        "SLURM_CONF": slurm_conf,
        "SLURM_HET_JOB_ID": str(job.het_job_id or ""),
        "SLURM_PACK_JOB_ID": str(job.het_job_id or ""),
        "SLURM_JOB_ACCOUNT": job.account,
        "SLURM_JOB_COMMENT": job.comment,
        "SLURM_JOB_CONSTRAINTS": job.constraints,
        "SLURM_JOB_CORE_SPEC_COUNT": job.core_spec_count,
        "SLURM_JOB_CORE_SPEC_TYPE": job.core_spec_type,
        "SLURM_JOB_CPUS_PER_NODE": cpus,
        "SLURM_JOB_END_TIME": str(job.end_s or ""),
        "SLURM_JOB_EXCLUSIVE": job.exclusive,
        "SLURM_JOB_EXTRA": job.extra,
        "SLURM_JOB_LICENSES": job.licenses,
        "SLURM_JOB_NTASKS": str(job.task_count or ""),
        "SLURM_JOB_OVERSUBSCRIBE": job.sharing,
        "SLURM_JOB_PARTITION": job.partition,
        "SLURM_JOB_RESERVATION": job.reservation,
        "SLURM_JOB_START_TIME": str(job.start_s or ""),
        "SLURM_JOB_STDERR": job.std_err,
        "SLURM_JOB_STDIN": job.std_in,
        "SLURM_JOB_STDOUT": job.std_out,
        "SLURM_JOB_WORK_DIR": job.work_dir,
    }
    return job.spank_env | always | job.gres_env | {name: value for name, value in optional.items() if value}
