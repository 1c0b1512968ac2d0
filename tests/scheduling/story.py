"""Who starts, who waits and why, as real slurmctld decides it.

Stories are written as those of `tests.accounting.story`, with the shell functions of `SHELL`; besides:

    see COMMAND        what it prints once the scheduler has done its work

`python -m tests.scheduling.story RELEASE NAME...` records `golden/NAME.RELEASE` from real Slurm.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

from tests.accounting.office import Cast, Office
from tests.accounting.story import commands_in, conf_in, on_a_terminal
from tests.slurm.slurm_conf import NODES

HERE = Path(__file__).parent
REAL = Cast("slurmdbd", "mariadb", "slurmctld", "slurmd")
OWN = ("scancel", "scontrol", "sinfo", "sprio", "scrontab", "sshare")
CALM_S, PATIENCE_S = 4, 20
SHELL = """\
job() { sbatch -Q -o /dev/null --wrap 'sleep 600' -J "$@"; }
id_of() { squeue -h -t all -n "$1" -o %A | sort | tail -n 1; }
queue() { squeue -h -S j -o "%j %T ${1:-%r}"; }
clear() { squeue -h -o %F | sort -ru | xargs -r scancel -Q; while squeue -h | grep -q .; do sleep 0.1; done; }
cancel() { for name; do scancel -n $name; done; }
acct() { sacctmgr -i "$@" > /dev/null; sleep $LAG; }
reserve() { name=$1; shift; scontrol create res reservation=$name start=now duration=60 "$@" > /dev/null; }
setting() { for e; do sed -i "/^${e%%=*}=/d" $CONF; echo "$e" >> $CONF; done; scontrol reconfigure; sleep $LAG; }
tune() { setting "$AT_ONCE,$1"; }
given() { runs $1; scontrol -d show job $(id_of $1) | sed -nE 's/,[a-z0-9:]+:0.IDX:.$//; s/^ *Nodes=//p'; }
runs() { until squeue -ht R -n $1 | grep -q .; do sleep 0.1; done; }
unreserve() { for name; do scontrol delete reservation=$name; done; }
timeless() { sed -E 's/20[0-8][0-9]-[0-9-]+T[0-9:]+/TIME/g; s/\\b7[0-9]{4}\\b/ID/g'; }
reserved() { scontrol -o show res "$@" | timeless | sed -E 's# \\w+=(.null.|n/a)| +NodeName=.. CoreIDs=\\S+##g'; }
"""
_AT_ONCE = "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1,bf_interval=1"


def source(name: str) -> Path:
    """The file of a story, here or among those about resources."""
    return next(path for home in (HERE, HERE.with_name("resources")) if (path := home / "stories" / name).exists())


def office_for(name: str, cast: Cast, release: str) -> Office:
    """A cluster of four nodes as the story wants it."""
    conf = conf_in(source(name))
    words = [line.partition("=")[2] for line in conf if line.startswith("SchedulerParameters")]
    others = [line for line in conf if not line.startswith("SchedulerParameters")]
    return Office(cast, release, (",".join([_AT_ONCE, *words]), *others), NODES)


def play(name: str, office: Office, expected: str | None = None, *, own_commands: bool = False) -> str:
    """What a terminal would show, a paragraph for each command. `see` waits for what is expected, else for calm."""
    shell = f"LAG={0 if office.cast.keeper == 'embedded' else 1} AT_ONCE={_AT_ONCE} CONF=/etc/slurm/slurm.conf\n{SHELL}"
    shell += "".join(f'{each}() {{ flurm {each} "$@"; }}\n' for each in OWN) * own_commands
    shown: list[str] = []

    def run(user: str, command: str) -> str:
        return (
            on_a_terminal(user, command, office.tries(shell + command, user or "root", host=own_commands))
            .replace("\n\n", "\n")
            .strip()
        )

    for user, line in commands_in(source(name), office.release):
        if line.startswith("until "):
            office.does(f"{shell}{line}; do sleep 0.2; done", timeout_s=200)
            continue
        command, since_s = line.removeprefix("see "), time.monotonic()
        seen, wanted = run(user, command), expected and expected.strip().split("\n\n")[len(shown)]
        while command != line and seen != wanted and time.monotonic() - since_s < (PATIENCE_S if wanted else CALM_S):
            time.sleep(0.2)
            before, seen = seen, run(user, command)
            since_s = since_s if wanted or seen == before else time.monotonic()
        shown.append(seen)
    return "\n\n".join(shown) + "\n"


def golden(name: str, release: str) -> Path:
    """Where real Slurm's answers are kept."""
    return source(name).parents[1] / "golden" / f"{name}.{release}"


if __name__ == "__main__":
    for story in sys.argv[2:]:
        with office_for(story, REAL, sys.argv[1]) as real:
            golden(story, real.release).write_text(play(story, real))
