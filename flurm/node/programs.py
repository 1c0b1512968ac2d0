"""A site's programs around a job, as slurm.conf names them: which, when, with what environment. Nothing is run here.

`programs_of` reads the configuration, `matching` finds what a pattern means on this node, `prolog_environment` and
`epilog_environment` make what slurmd 22.05 was seen to make (tests/data/node/program_environments.json): no variable of
the daemon's own, not even PATH, reaches Prolog, Epilog or HealthCheckProgram.
"""

from __future__ import annotations

import glob
import os
from pathlib import Path
from typing import Any

import msgspec

from flurm.config import Config
from flurm.config.nearby import CLIENT_CONF, is_started
from flurm.config.values import strings
from flurm.node.environment import Propagation, compress_counts, expand_counts

__all__ = [
    "PLUGINS",
    "JobFacts",
    "NoSuchProgram",
    "Programs",
    "epilog_environment",
    "health_environment",
    "matching",
    "programs_of",
    "prolog_environment",
]

HEALTH_CHECK_TIMEOUT_S = 60.0
USUAL_UNKILLABLE_S = 60.0
PLUGINS = "SPANK"
"""Stands first among the prologs, or the epilogs, where a plugin has such a hook."""


class NoSuchProgram(Exception):
    """A path or pattern of slurm.conf means nothing on this node."""


class Programs(msgspec.Struct, frozen=True, kw_only=True):
    """What slurm.conf says. Empty: no such program. Times in seconds, None: as long as it takes.

    `serial`: one prolog or epilog at a time. `holds`: a job whose prolog failed is held when it goes back to the queue.
    `login_required`: a job does not run without the login environment that it asked for. `appends`: what its files hold
    already stays there, where it says nothing of that.
    """

    slurm_conf: str = ""
    own_state: str = ""
    """The state directory, where the daemon is a user's: a controller there has left a slurm.conf for his jobs."""
    conf_dir: str = ""
    """Where oci.conf, gres.conf and their kin are looked for."""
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
    unkillable_s: float = USUAL_UNKILLABLE_S
    serial: bool = False
    holds: bool = True
    login_required: bool = False
    appends: bool = False
    vsize_percent: int = 0
    propagation: Propagation = Propagation()
    spank: dict[str, Any] = {}
    """Where the site has plugins: `plugins` (see `flurm.config.plugstack`), `slurm_conf`, the `level` of the log."""

    def conf_for_jobs(self) -> str:
        """Their SLURM_CONF, by which commands find the cluster whatever a script does to HOME; root's needs none."""
        if self.slurm_conf or not (self.own_state and is_started(self.own_state)):
            return self.slurm_conf
        return f"{self.own_state}/{CLIENT_CONF}"


class JobFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What a prolog or an epilog is told of a job. `cpus_per_node` is run-length coded; empty text: not told."""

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
    cards: dict[str, str] = {}
    control: dict[str, str] = {}
    """What SPANK plugins in the user's command have set."""


def programs_of(config: Config) -> Programs:
    """What the configuration says. A program named without a folder lies beside the slurm.conf, where a controller
    sent it."""
    beside = Path(config.slurm_conf or "/").parent
    return Programs(
        slurm_conf=config.slurm_conf or "",
        own_state=str(Path(config.state_dir).absolute()) if os.geteuid() else "",
        conf_dir=str(Path(config.slurm_conf or config.source or "/etc/slurm/slurm.conf").parent),
        prolog=tuple(str(beside / each) for each in config.prolog),
        epilog=tuple(str(beside / each) for each in config.epilog),
        task_prolog=config.task_prolog or "",
        task_epilog=config.task_epilog or "",
        health_check=config.health_check_program or "",
        reboot=config.reboot_program or "",
        unkillable=config.unkillable_step_program or "",
        prolog_timeout_s=config.prolog_limit_s or None,
        epilog_timeout_s=config.epilog_limit_s or None,
        health_check_timeout_s=config.health_check_timeout or HEALTH_CHECK_TIMEOUT_S,
        unkillable_s=config.unkillable_step_timeout or USUAL_UNKILLABLE_S,
        serial="serial" in config.prolog_flags,
        holds=not config.nohold_on_prolog_fail,
        login_required=config.no_env_cache or config.requeue_setup_env_fail,
        appends=config.job_file_append,
        vsize_percent=config.vsize_factor,
        propagation=Propagation(
            strings(config.propagate_resource_limits.upper()),
            strings((config.propagate_resource_limits_except or "").upper()),
            config.propagate_prio_process,
        ),
    )


def matching(patterns: tuple[str, ...]) -> list[str]:
    """The programs behind paths and glob(7) patterns in the order in which Slurm runs them: each pattern's matches in
    reverse alphabetical order. Raises NoSuchProgram where one of them means nothing here, OSError where no folder can
    be read for want of open files."""
    found: list[str] = []
    for pattern in patterns:
        if not (matches := _matches(pattern)):
            os.close(os.open(os.devnull, os.O_RDONLY))  # glob keeps quiet about a shortage
            matches = _matches(pattern)
        if not matches:
            raise NoSuchProgram(f"no program matches {pattern}")
        found += matches
    return found


def _matches(pattern: str) -> list[str]:
    return sorted(glob.glob(pattern), reverse=True)  # noqa: PTH207 (patterns begin at the root)


def prolog_environment(facts: JobFacts, node_name: str, cluster_name: str, slurm_conf: str) -> dict[str, str]:
    """The environment of a Prolog."""
    return _environment(facts, node_name, cluster_name, slurm_conf, "prolog_slurmd")


def epilog_environment(
    facts: JobFacts, node_name: str, cluster_name: str, slurm_conf: str, *, exit_status: int, derived_status: int
) -> dict[str, str]:
    """The environment of an Epilog; both statuses are as wait(2) gives them."""
    return _environment(facts, node_name, cluster_name, slurm_conf, "epilog_slurmd") | {
        "SLURM_JOB_DERIVED_EC": str(derived_status),
        "SLURM_JOB_EXIT_CODE": str(exit_status),
        "SLURM_JOB_EXIT_CODE2": f"{exit_status >> 8 & 0xFF}:{exit_status & 0x7F}",
    }


def health_environment(node_name: str) -> dict[str, str]:
    """The environment of a HealthCheckProgram."""
    return {"SLURMD_NODENAME": node_name}


def _environment(facts: JobFacts, node_name: str, cluster_name: str, slurm_conf: str, context: str) -> dict[str, str]:
    cpus = compress_counts(expand_counts(facts.cpus_per_node, facts.cpu_count_reps))
    always = {
        "SLURMD_NODENAME": node_name,
        "SLURM_CLUSTER_NAME": cluster_name,
        "SLURM_JOBID": str(facts.job_id),
        "SLURM_JOB_GID": str(facts.gid),
        "SLURM_JOB_ID": str(facts.job_id),
        "SLURM_JOB_NODELIST": facts.node_list,
        "SLURM_JOB_NUM_NODES": str(facts.node_count),
        "SLURM_JOB_RESTART_COUNT": str(facts.restart_count),
        "SLURM_JOB_UID": str(facts.uid),
        "SLURM_JOB_USER": facts.user_name,
        "SLURM_NODELIST": facts.node_list,
        "SLURM_SCRIPT_CONTEXT": context,
        "SLURM_UID": str(facts.uid),
    }
    told = {
        "SLURM_CONF": slurm_conf,
        "SLURM_HET_JOB_ID": str(facts.het_job_id or ""),
        "SLURM_PACK_JOB_ID": str(facts.het_job_id or ""),
        "SLURM_JOB_ACCOUNT": facts.account,
        "SLURM_JOB_COMMENT": facts.comment,
        "SLURM_JOB_CONSTRAINTS": facts.constraints,
        "SLURM_JOB_CORE_SPEC_COUNT": facts.core_spec_count,
        "SLURM_JOB_CORE_SPEC_TYPE": facts.core_spec_type,
        "SLURM_JOB_CPUS_PER_NODE": cpus,
        "SLURM_JOB_END_TIME": str(facts.end_s or ""),
        "SLURM_JOB_EXCLUSIVE": facts.exclusive,
        "SLURM_JOB_EXTRA": facts.extra,
        "SLURM_JOB_LICENSES": facts.licenses,
        "SLURM_JOB_NTASKS": str(facts.task_count or ""),
        "SLURM_JOB_OVERSUBSCRIBE": facts.sharing,
        "SLURM_JOB_PARTITION": facts.partition,
        "SLURM_JOB_RESERVATION": facts.reservation,
        "SLURM_JOB_START_TIME": str(facts.start_s or ""),
        "SLURM_JOB_STDERR": facts.std_err,
        "SLURM_JOB_STDIN": facts.std_in,
        "SLURM_JOB_STDOUT": facts.std_out,
        "SLURM_JOB_WORK_DIR": facts.work_dir,
    }
    return facts.control | always | facts.cards | {name: value for name, value in told.items() if value}
