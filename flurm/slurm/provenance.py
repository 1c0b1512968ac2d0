"""Where a job came from: its command, and the state of the git repository at its submission.

All of it is stored in the job's submit line, whose privacy and place in the history it thus shares:

    flurm run python train.py  # commit=9fceb02d0ae598e95dc970b74767f19372d61af8 branch=main modified=no

A retry also has `# retry_of=12` before that. Nothing about the repository's remotes is recorded.
"""

import re
from typing import NamedTuple

COMMIT_VARIABLE = "FLURM_GIT_COMMIT"
MAX_ARRAY_COMMAND_CHARS = 500
_RETRY_COMMENT = re.compile(r"  # retry_of=([0-9]{1,10})\Z")
_COMMENT = re.compile(r"  # commit=([0-9a-f]{40,64}) branch=([^ ]*) modified=(yes|no)\Z")
"""An argument cannot imitate this, because it would end with a quote."""


def abbreviate_array_command(command: str) -> str:
    """Cut the middle out of a long command, such as a sweep with all its values. Every task's record has a copy."""
    half = MAX_ARRAY_COMMAND_CHARS // 2
    return command if len(command) <= MAX_ARRAY_COMMAND_CHARS else f"{command[:half]} [...] {command[-half:]}"


class GitState(NamedTuple):
    """The state of a work tree."""

    commit: str
    branch: str | None
    """None if HEAD is detached."""
    is_modified: bool


class Provenance(NamedTuple):
    """The command that submitted a job, and the repository that it ran in, if any."""

    command: str
    git: GitState | None = None
    retry_of: int | None = None
    """The job or array whose failure this one retries."""

    @classmethod
    def parse(cls, submit_line: str | None) -> Provenance:
        """Take a submit line apart."""
        command, git = submit_line or "", None
        if match := _COMMENT.search(command):
            command, git = command[: match.start()], GitState(match[1], match[2] or None, match[3] == "yes")
        if match := _RETRY_COMMENT.search(command):
            return cls(command[: match.start()], git, int(match[1]))
        return cls(command, git)

    def format(self) -> str:
        """Return the submit line."""
        command = f"{self.command}  # retry_of={self.retry_of}" if self.retry_of else self.command
        if (git := self.git) is None:
            return command
        modified = "yes" if git.is_modified else "no"
        return f"{command}  # commit={git.commit} branch={git.branch or ''} modified={modified}"
