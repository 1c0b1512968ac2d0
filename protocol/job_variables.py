"""Where the variables of a job come from, which decides how long their values are kept.

a parameter   written by the user, as in `--env LR=0.1`      as long as the job's directory
FLURM's own   derived from the options, as SLURM_NTASKS is   as long as the job's directory
required      asked of the shell by name: `--env TOKEN`      for `job_retention`; a later rerun needs it again
inherited     the rest of the shell's environment            for `job_retention`; a later rerun takes the caller's
"""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

SPANK_PREFIX = "_FLURM_ENV="
"""The start of the `spank_job_env` entry with the `ExplicitNames` in JSON."""
SHELL_NAMES_KEY = "shell_names"
"""The key under which a submission without the shell's values has the names of those variables."""
_OWN_NAME = re.compile(
    r"""SLURM_(ACCTG_FREQ|ARBITRARY_NODELIST|CONTAINER|CPU_FREQ_REQ|CPUS_PER_(GPU|TASK)|DISTRIBUTION|DIST_PLANESIZE
    |EXPORT_ENV|GET_USER_ENV|GPU_(BIND|FREQ)|GPUS(_PER_(NODE|SOCKET|TASK))?|HINT|JOB_(DEPENDENCY|NAME)
    |MEM_BIND(_SORT|_VERBOSE)?|MEM_PER_GPU|NPROCS|NTASKS(_PER_(CORE|GPU|NODE|SOCKET))?|OOM_KILL_STEP|OPEN_MODE
    |PRIO_PROCESS|PROFILE|RLIMIT_[A-Z]+|SUBMIT_(DIR|HOST)|THREADS_PER_CORE|TRES_(BIND|PER_TASK)|UMASK)
    |_SLURM_SPANK_OPTION_\w+|FLURM_(CONF|CONTAINER_ENV|GIT_COMMIT|GIT_VERSION|SYNC_ROOTS)|PYTHONUNBUFFERED""",
    re.VERBOSE,
)
_AFTER_THE_SHELL = ("SLURM_SUBMIT_HOST", "SLURM_UMASK")
"""Commands put these after all of the shell's variables, and only explicit ones after them."""


class ExplicitNames(NamedTuple):
    """The variables that a job's submitter has named."""

    parameters: frozenset[str] = frozenset()
    required: frozenset[str] = frozenset()

    def updated(self, later: ExplicitNames) -> ExplicitNames:
        """Return the names of both. `later` decides on a name that both have."""
        return ExplicitNames(
            self.parameters - later.required | later.parameters, self.required - later.parameters | later.required
        )

    def to_spank_entry(self) -> str:
        """Return the entry that `find_explicit_names` reads."""
        return SPANK_PREFIX + json.dumps([sorted(self.parameters), sorted(self.required)], separators=(",", ":"))


def parse_environment(entries: Iterable[str | None]) -> dict[str, str]:
    """Return the variables of a job's description by name."""
    return {name: value for name, _, value in (entry.partition("=") for entry in entries if entry)}


def replace_spank_entry(spank_job_env: Iterable[str | None], names: ExplicitNames) -> list[str | None]:
    """Return a job's `spank_job_env` with these names."""
    others = (entry for entry in spank_job_env if entry and not entry.startswith(SPANK_PREFIX))
    return [*others, names.to_spank_entry()]


def find_explicit_names(
    variables: Mapping[str, str], spank_job_env: Iterable[str | None], submit_line: str, script: str
) -> ExplicitNames:
    """Return the names that a job's submitter gave, with --env or --export. Raises TypeError or ValueError."""
    entry = next((entry for entry in spank_job_env if entry and entry.startswith(SPANK_PREFIX)), None)
    if entry is None:
        names = _infer_names(variables, submit_line)
    else:
        names = ExplicitNames(*map(frozenset, json.loads(entry.removeprefix(SPANK_PREFIX))))
    foreign = [name for name in variables if not _OWN_NAME.fullmatch(name)]
    export = variables.get("SLURM_EXPORT_ENV", "")
    # A job from a laptop or the web UI has no variables other than those that were named.
    exported = set(foreign) & set(export.split(",")) if "SLURM_UMASK" in variables else set(foreign)
    written = "\n".join([submit_line, export, *re.findall(r"(?m)^#SBATCH.*--export.*", script)])
    parameters = frozenset(name for name in foreign if _is_written(f"{name}={variables[name]}", written))
    return ExplicitNames(required=frozenset(exported)).updated(names).updated(ExplicitNames(parameters))


def _infer_names(variables: Mapping[str, str], submit_line: str) -> ExplicitNames:
    """Return the explicit variables of a job of release 0.4.0 or earlier, which only their position marks."""
    names = list(variables)
    last = max((names.index(name) for name in _AFTER_THE_SHELL if name in variables), default=len(names))
    explicit = frozenset(name for name in names[last + 1 :] if not _OWN_NAME.fullmatch(name))
    if submit_line.startswith("flurm.submit"):  # Python's `env` has a value for each name.
        return ExplicitNames(parameters=explicit)
    return ExplicitNames(required=explicit)


def _is_written(assignment: str, text: str) -> bool:
    spellings = (spelling for spelling in {assignment, assignment.replace("'", "'\"'\"'")} if spelling in text)
    return any(re.search(rf"""(?<![^\s,='"]){re.escape(spelling)}(?![^\s,'"])""", text) for spelling in spellings)


def without_shell_values(submission: bytes) -> bytes:
    """Return a submission (`flurm.bridge.jobs.resubmission`) in the form that outlasts `job_retention`.

    Raises:
        ValueError: The text is no submission.
    """
    try:
        fields = json.loads(submission)
        return submission if SHELL_NAMES_KEY in fields else json.dumps(_remove_shell_values(fields)).encode()
    except (AttributeError, KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"it is not the record of a submission: {error}") from None


def _remove_shell_values(fields: dict[str, Any]) -> dict[str, Any]:
    job = fields["description"]
    variables, spank_job_env = parse_environment(job.get("environment", ())), job.get("spank_job_env", ())
    names = find_explicit_names(variables, spank_job_env, job.get("submit_line") or "", job.get("script") or "")
    kept = {name: value for name, value in variables.items() if name in names.parameters or _OWN_NAME.fullmatch(name)}
    job["environment"] = [f"{name}={value}" for name, value in kept.items()]
    job["spank_job_env"] = replace_spank_entry(spank_job_env, names)
    return fields | {SHELL_NAMES_KEY: [name for name in variables if name not in kept]}
