"""The shell script with which `flurm doctor --cluster` describes a host, and the parser of its output.

The script runs on this host and on each node. It is passed as an argument and writes to standard output, so it needs
neither a shared file system nor Python.
"""

import contextlib
import os
import pwd
import re
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from flurm.node.tunnels import sshd
from flurm.util.terminal_text import sanitize_text

MAX_USERS, MAX_HOMES, MAX_VALUE_CHARS = 100, 5, 4096
_FIRST_ORDINARY_ID, _NOBODY = 1000, 65534

STEP_DAEMON_PROGRAM = r"$(tr '\0' '\n' 2>/dev/null < /proc/$PPID/cmdline | head -n 1)"
"""The shell expression for the program of a task's parent. Under flurmd, that is the Python that has FLURM."""

# Directories come last, because a dead mount blocks the script.
_SCRIPT = r"""
marker=$1 python=$2 users=$3 is_local=$2
shift 3
set -f
report() { printf 'flurm-doctor %s %s\n' "$1" "$2"; }
report clock "$(date +%s)"
report system "$([ -r /etc/os-release ] && . /etc/os-release; echo "${PRETTY_NAME:-$(uname -s)}") on $(uname -m)"
[ -n "$python" ] || python=@STEP_DAEMON_PROGRAM@
case ${python##*/} in python*)
    report flurm "$("$python" -BP -c 'import flurm; print(flurm.__version__)' 2>/dev/null)"
    report python "$("$python" -c 'import sys; print(*sys.version_info[:2], sep=".")' 2>/dev/null)"
esac
report sshd "$(PATH=@SSHD_PATH@:$PATH; command -v sshd)"
for user in $users; do report "user:$user" "$(LC_ALL=C id -- "$user" 2>/dev/null)"; done
number=0
for directory; do
    report reading $number
    if [ -n "$is_local" ] && { [ "$(id -u)" != 0 ] || [ -O "$directory" ]; }; then
        mkdir "$directory/$marker" 2>/dev/null
    fi
    [ -d "$directory/$marker" ] && report marker:$number yes
    report inode:$number "$([ -d "$directory" ] && ls -diL "$directory" | { read -r inode _; echo "$inode"; })"
    number=$((number + 1))
done
report done yes
""".replace("@STEP_DAEMON_PROGRAM@", STEP_DAEMON_PROGRAM).replace("@SSHD_PATH@", ":".join(sshd.SYSTEM_DIRECTORIES))


class Survey(NamedTuple):
    """The users and directories to look up. `name` is unique to one run, and names its jobs and its marker."""

    name: str
    users: tuple[str, ...]
    directories: tuple[str, ...]

    @property
    def marker(self) -> str:
        """The name of an empty directory that this host creates. A node that sees it shares its parent."""
        return f".{self.name}"

    def command(self, local_python: str = "") -> list[str]:
        """Return the command for a node or, given this host's interpreter, the one that also creates the markers."""
        return ["/bin/sh", "-c", _SCRIPT, "sh", self.marker, local_python, " ".join(self.users), *self.directories]


class Report(NamedTuple):
    """A host's answers, which may be incomplete, and the interval of this host's time in which it gave them."""

    values: dict[str, str]
    started_s: float = 0.0
    ended_s: float = 0.0
    error: str = ""


def plan_survey(directories: Sequence[Path]) -> Survey:
    """Choose the users to compare and, unless some are given, the directories."""
    users = [entry for entry in pwd.getpwall() if _is_ordinary(entry.pw_uid)]
    with contextlib.suppress(KeyError):  # A directory service may not enumerate its users.
        users.insert(0, pwd.getpwuid(os.getuid()))
    if directories:
        paths = [str(path.absolute()) for path in directories]
    elif os.getuid() == 0:
        paths = [entry.pw_dir for entry in users if entry.pw_uid and entry.pw_dir.startswith("/")][:MAX_HOMES]
    else:
        paths = [str(Path.home()), str(Path.cwd())]
    names = tuple(dict.fromkeys(entry.pw_name for entry in users))[:MAX_USERS]
    return Survey(f"flurm-doctor-{secrets.token_hex(6)}", names, tuple(dict.fromkeys(paths)))


def parse_values(output: str) -> dict[str, str]:
    """Return the script's answers by key, ignoring other output, such as that of a task prolog."""
    pairs = re.findall(r"(?m)^flurm-doctor (\S+) (.*?)\r?\n", output)
    return {
        key: _describe_user(value) if key.startswith("user:") else sanitize_text(value[:MAX_VALUE_CHARS])
        for key, value in pairs
    }


def _describe_user(id_output: str) -> str:
    """Reduce the output of `id` to numbers. System groups such as sudo are left out, because they differ by design."""
    numbers = [int(number) for number in re.findall(r"[=,](\d{1,10})", re.sub(r"\(.*?\)", "", id_output))]
    if len(numbers) < 2:
        return ""
    groups = ",".join(map(str, sorted(set(filter(_is_ordinary, numbers[2:])) - {numbers[1]})))
    return f"uid={numbers[0]} gid={numbers[1]}" + (f" groups={groups}" if groups else "")


def _is_ordinary(number: int) -> bool:
    return number >= _FIRST_ORDINARY_ID and number != _NOBODY
