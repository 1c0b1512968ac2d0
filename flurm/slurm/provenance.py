"""Where a job came from: its command, and the state of the git repository at its submission.

All of it is stored in the job's submit line, whose privacy and place in the history it thus shares:

    flurm run python train.py  # commit=9fceb02d0ae598e95dc970b74767f19372d61af8 branch=main modified=no

A job that retries or continues another names it before that, as in `flurm run python train.py  # continues=18`.
Nothing about the repository's remotes is recorded.
"""

import re
from typing import NamedTuple

COMMIT_VARIABLE = "FLURM_GIT_COMMIT"
MAX_ARRAY_COMMAND_CHARS = 500
_COMMENT = re.compile(r"  # commit=([0-9a-f]{40,64}) branch=([^ ]*) modified=(yes|no)\Z")
"""An argument cannot imitate this, because it would end with a quote."""
RETRIES, CONTINUES = "retries", "continues"
_LINK = re.compile(rf"  # ({RETRIES}|{CONTINUES})=([0-9]{{1,10}})\Z")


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


class Link(NamedTuple):
    """The earlier job that a job retries or continues. In an array, each task follows the task with its number."""

    kind: str
    job_id: int

    def __str__(self) -> str:
        """Return the comment in the submit line."""
        return f"  # {self.kind}={self.job_id}"


class Provenance(NamedTuple):
    """The command that submitted a job, the repository that it ran in, and the job that it follows."""

    command: str
    git: GitState | None = None
    link: Link | None = None

    @classmethod
    def parse(cls, submit_line: str | None) -> Provenance:
        """Take a submit line apart."""
        command, git, link = submit_line or "", None, None
        if match := _COMMENT.search(command):
            command, git = command[: match.start()], GitState(match[1], match[2] or None, match[3] == "yes")
        if match := _LINK.search(command):
            command, link = command[: match.start()], Link(match[1], int(match[2]))
        return cls(command, git, link)

    def format(self) -> str:
        """Return the submit line."""
        line = f"{self.command}{self.link or ''}"
        if (git := self.git) is None:
            return line
        modified = "yes" if git.is_modified else "no"
        return f"{line}  # commit={git.commit} branch={git.branch or ''} modified={modified}"


def with_link(submit_line: str | None, link: Link | None) -> str:
    """Return a submit line that names another earlier job, or none."""
    return Provenance.parse(submit_line)._replace(link=link).format()
