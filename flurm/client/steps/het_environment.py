"""The environment of a heterogeneous job, in which component n has SLURM_X as SLURM_X_HET_GROUP_n."""

from collections.abc import Mapping, Sequence

from protocol.job_ids import HET_ENV_KEYWORDS

SIZE_ENV_VAR = "SLURM_HET_SIZE"
_GROUP_INFIX = "_HET_GROUP_"
_PER_COMPONENT_PREFIXES = tuple(
    f"SLURM_{begin}"
    for begin in (
        "CPUS_PER_", "DIST", "GPU", "JOB", "MEM_", "NETWORK", "NNODES", "NODE_ALIASES", "NODELIST", "NPROCS",
        "NTASKS", "OVERCOMMIT", "TASKS_PER_NODE", "THREADS_PER_CORE",
    )
)  # fmt: skip


def merge_components(envs: Sequence[Mapping[str, str]]) -> dict[str, str]:
    """Merge the environments that the components would have as separate jobs into a hetjob's."""
    if len(envs) == 1:
        return dict(envs[0])
    merged = {name: value for name, value in envs[0].items() if not name.startswith(_PER_COMPONENT_PREFIXES)}
    for group, env in enumerate(envs):
        names = (name for name in env if name.startswith(_PER_COMPONENT_PREFIXES) and "_GROUP_" not in name)
        merged |= {f"{name}_{kind}_GROUP_{group}": env[name] for name in names for kind in HET_ENV_KEYWORDS}
    sizes = {f"SLURM_{kind}_SIZE": str(len(envs)) for kind in HET_ENV_KEYWORDS}
    return merged | sizes | {"SLURM_JOB_ID": envs[0]["SLURM_JOB_ID"]}


def task_env(
    exported: Mapping[str, str], process_env: Mapping[str, str], component_env: Mapping[str, str]
) -> dict[str, str]:
    """Adapt the `exported` task environment to one hetjob component.

    A variable inherited unchanged from `process_env` takes its value from `component_env`, or is dropped if it is not
    there. Other variables are kept.
    """
    inherited = {name for name, value in exported.items() if process_env.get(name) == value}
    explicit = {name: value for name, value in exported.items() if name not in inherited}
    return {name: component_env[name] for name in inherited if name in component_env} | explicit


def component_view(group: int, variables: Mapping[str, str]) -> dict[str, str]:
    """Return a hetjob's environment as one component sees it, with its own variables unsuffixed.

    A per-component variable that is not set for this component is dropped.
    """
    per_component = {name.partition(_GROUP_INFIX)[0] for name in variables if _GROUP_INFIX in name}
    suffix = f"{_GROUP_INFIX}{group}"
    shared = {name: value for name, value in variables.items() if name not in per_component}
    return shared | {name.removesuffix(suffix): value for name, value in variables.items() if name.endswith(suffix)}
