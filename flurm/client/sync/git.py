"""Asking git which files of a repository it tracks and which it ignores.

If git cannot answer, no snapshot is taken: any guess could upload a secret that only git knows to be ignored.
"""

import os
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

from flurm.client.errors import CommandError

TIMEOUT_S = 120.0
_UNREADABLE_RULES = "warning: unable to access"


def find_top(directory: Path) -> Path | None:
    """Return the top of the work tree that contains a directory, or None."""
    return next((path for path in (directory, *directory.parents) if os.path.lexists(path / ".git")), None)


def run_git(
    directory: Path, arguments: Iterable[str], stdin: str = "", timeout_s: float = TIMEOUT_S
) -> subprocess.CompletedProcess[bytes]:
    """Run git in a directory and capture its output. Raises OSError or TimeoutExpired."""
    # In a hook, variables such as GIT_DIR would make git answer for another repository.
    environment = {name: value for name, value in os.environ.items() if not re.match("GIT_(?!CONFIG)", name)}
    return subprocess.run(
        ["git", "-c", "core.fsmonitor=", *arguments], cwd=directory, env=environment | {"LC_ALL": "C"},  # noqa: S607
        input=os.fsencode(stdin), capture_output=True, timeout=timeout_s, check=False,
    )  # fmt: skip


class Repository:
    """One work tree, without its submodules. All paths are absolute, and all methods raise CommandError."""

    def __init__(self, top: Path, directory: Path) -> None:
        """Ask for the tracked files below `directory`."""
        self._top, self._prefix = top, str(top).rstrip("/") + "/"
        self._unignored: dict[str, set[str]] = {}
        self.tracked = self._list(str(directory), "--cached")
        """The tracked files and submodules, even if they were deleted, and the directories that lead to them."""

    def select_ignored(self, paths: Iterable[str]) -> set[str]:
        """Return those of these paths that git's rules ignore."""
        # Without ./, git would take a leading colon for the start of an option.
        names = "".join(f"./{path.removeprefix(self._prefix)}\0" for path in paths)
        ignored = self._run("check-ignore", "-z", "--no-index", "--stdin", stdin=names, max_status=1)
        return {self._prefix + name.removeprefix("./") for name in ignored}

    def list_unignored(self, directory: str) -> set[str]:
        """Return the untracked paths below a directory that git would show if it did not ignore that directory."""
        if directory not in self._unignored:
            inner = Path(directory).relative_to(self._top)
            escaped = (re.sub(r"([\\*?\[])", r"\\\1", str(path)) for path in (inner, *inner.parents[:-1]))
            exceptions = (f"--exclude=!/{path}/" for path in escaped)
            self._unignored[directory] = self._list(directory, "--others", "--exclude-standard", *exceptions)
        return self._unignored[directory]

    def _list(self, directory: str, *options: str) -> set[str]:
        paths, inner = set[str](), os.path.relpath(directory, self._top)
        for name in self._run("--literal-pathspecs", "ls-files", "-z", *options, "--", inner):
            path = self._prefix + name.rstrip("/")
            while len(path) > len(directory) and path not in paths:
                paths.add(path)
                path = path.rpartition("/")[0]
        return paths

    def _run(self, *arguments: str, stdin: str = "", max_status: int = 0) -> list[str]:
        try:
            result = run_git(self._top, arguments, stdin, TIMEOUT_S)
        except OSError as error:
            raise self._failure(f"cannot run git: {error.strerror}", "Install git") from None
        except subprocess.TimeoutExpired:
            raise self._failure(f"git gave no answer within {TIMEOUT_S:.0f} seconds", "Try again") from None
        message = os.fsdecode(result.stderr).strip()
        # git goes on without an ignore file that it cannot read.
        if not 0 <= result.returncode <= max_status or _UNREADABLE_RULES in message:
            raise self._failure(message[-2000:] or f"git ended with status {result.returncode}", "Correct this")
        return os.fsdecode(result.stdout).split("\0")[:-1]

    def _failure(self, reason: str, advice: str) -> CommandError:
        return CommandError(
            f"--sync: cannot ask git for the files of the repository {self._top}: {reason}\n{advice}, or use --no-sync."
        )
