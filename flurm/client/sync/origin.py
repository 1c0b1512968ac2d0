"""Recording the commit from which a job is submitted (`flurm.slurm.provenance`)."""

import os
import re
import subprocess
from pathlib import Path
from typing import NamedTuple

from flurm.client.sync.git import find_top, run_git
from flurm.slurm.provenance import COMMIT_VARIABLE, GitState, Provenance
from protocol.messages.job_submit import JobDescription
from protocol.venvs import VERSION_VARIABLE

TIMEOUT_S = 10.0
_DESCRIPTION = re.compile(r"(?:.*?[-/_])??v?(\d+(?:\.\d+)*(?:(?:a|b|rc|\.post)\d+)?)-(\d+)-(g[0-9a-f]+)")
"""The output of `git describe --long` for a tag such as v1.2, 1.2rc1 or name-1.2."""


class Origin(NamedTuple):
    """The state of the repository from which a job is submitted, and the variables that tell the job of it."""

    state: GitState | None
    variables: dict[str, str]

    def record(self, job: JobDescription) -> None:
        """Replace the origin of a job with this one."""
        job.submit_line = Provenance.parse(job.submit_line)._replace(git=self.state).format()
        replaced = COMMIT_VARIABLE, VERSION_VARIABLE
        kept = (item for item in job.environment if item and item.partition("=")[0] not in replaced)
        job.environment = [*kept, *(f"{name}={value}" for name, value in self.variables.items())]


def read_origin(directory: Path, *, is_snapshot: bool, project: Path | None = None) -> Origin:
    """Return the origin of a job in a directory. It is empty if git cannot tell.

    Untracked files count as changes only if a snapshot takes them along. Otherwise the output of earlier jobs would.
    `project` is the directory of the job's lock, whose repository counts, since a snapshot may hold several.
    """
    directory = project if project and find_top(project) != find_top(directory) else directory
    if (state := _read_state(directory, counts_untracked=is_snapshot)) is None:
        return Origin(None, {})
    variables = {COMMIT_VARIABLE: state.commit}
    if is_snapshot and any(((project or directory) / name).exists() for name in ("pyproject.toml", "setup.py")):
        variables[VERSION_VARIABLE] = _derive_version(directory, state)
    return Origin(state, variables)


def _read_state(directory: Path, *, counts_untracked: bool) -> GitState | None:
    if (top := find_top(directory)) is None:
        return None
    # A repository of dotfiles, for example, says nothing about a directory that it does not track.
    if top != directory and not _ask(directory, "rev-parse", "--verify", "HEAD:./"):
        return None
    untracked = f"--untracked-files={'normal' if counts_untracked else 'no'}"
    lines = _ask(top, "--no-optional-locks", "status", "--porcelain=v2", "--branch", "--no-ahead-behind", untracked)
    headers = dict(re.findall(r"(?m)^# branch\.(oid|head) (.*)", lines))
    if headers.get("oid", "(initial)") == "(initial)":
        return None
    branch = None if headers["head"] == "(detached)" else headers["head"]
    return GitState(headers["oid"], branch, is_modified=re.search(r"(?m)^[^#\n]", lines) is not None)


def _derive_version(directory: Path, state: GitState) -> str:
    """Return a version as setuptools-scm does by default: that of the tag, or else a prerelease of the next one."""
    match = _DESCRIPTION.fullmatch(_ask(directory, "describe", "--tags", "--long", "--abbrev=9", "--match", "*[0-9]*"))
    if match is None:
        return f"0.1.dev{_ask(directory, 'rev-list', '--count', 'HEAD') or 0}+g{state.commit[:9]}"
    tag, distance, commit = match.groups()
    if distance == "0" and not state.is_modified:
        return tag
    following = re.sub(r"\d+$", lambda number: str(int(number[0]) + 1), tag)
    return f"{following}.dev{distance}+{commit}"


def _ask(directory: Path, *arguments: str) -> str:
    """Return git's answer, or "" if it has none."""
    try:
        result = run_git(directory, arguments, timeout_s=TIMEOUT_S)
    except OSError, subprocess.TimeoutExpired:
        return ""
    return "" if result.returncode else os.fsdecode(result.stdout).rstrip("\n")
