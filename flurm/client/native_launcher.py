"""The optional native launcher (`launcher.c`), which hands commands to a warm process (`flurm.cli.warm`).

A copy of the launcher that is installed as `squeue` carries its settings. The `flurm` script execs the original and
passes them as arguments. That script imports this module before anything else, so it imports almost nothing itself.
"""

import os
import sys

PROGRAM = f"{os.path.dirname(__file__)}/_launcher"  # noqa: PTH120
COMMANDS = (
    "sacct", "sacctmgr", "sbatch", "scancel", "scontrol", "sdiag", "sinfo", "sprio", "squeue", "sreport", "sshare",
    "sstat",
)  # fmt: skip
"""The Slurm commands that a warm process runs."""
FLURM_COMMANDS = (
    *COMMANDS, "cancel", "clean", "continue", "gpus", "history", "logs", "ls", "pause", "plan", "queue", "results",
    "retry", "run", "show", "stats", "status", "submit", "sweep", "usage", "why", "cluster status", "config show",
    "data list", "data rm", "nodes list", "notify list", "quota set", "quota show", "quota unset", "users list",
)  # fmt: skip
"""All commands that a warm process runs. One that cleans up after Ctrl-C must call `caller.receive_interrupts`."""
FRESH_CODE = "import sys; from flurm.cli.main import main; del sys.argv[0]; sys.exit(main())"
"""The launcher's fallback. It works with every release, because a copy outlasts upgrades and rollbacks."""
_SETTINGS_NAME, _SETTINGS_BYTES = b"flurm.cli.warm\0\0", 2048
_IDENTIFYING_BYTES = 4096


def configured_copy(name: str, flags: str, code: str = FRESH_CODE) -> bytes | None:
    """Return a launcher for the command `name` that uses this Python with `flags`, or None if there can be none."""
    try:
        with open(PROGRAM, "rb") as file:
            program = file.read()
    except OSError:
        return None
    settings = os.fsencode("\0".join((sys.executable, flags, code, "", name, "")))
    start = program.find(_SETTINGS_NAME + bytes(_SETTINGS_BYTES)) + len(_SETTINGS_NAME)
    if name not in COMMANDS or len(settings) > _SETTINGS_BYTES or not len(_SETTINGS_NAME) <= start < _IDENTIFYING_BYTES:
        return None
    return program[:start] + settings + program[start + len(settings) :]


def is_short_command(words: list[str]) -> bool:
    """Return whether the arguments of `flurm` begin with one of `FLURM_COMMANDS`."""
    return " ".join(words[:1]) in FLURM_COMMANDS or " ".join(words[:2]) in FLURM_COMMANDS


def hand_over() -> None:
    """Pass the command of the `flurm` or `srun` script to a warm process if that may speed it up. Return otherwise."""
    program = sys.argv[0].rpartition("/")[2] if sys.argv else ""
    is_srun = sys.argv[1:2] == ["srun"] and program in ("flurm", "srun") and sys.platform == "linux"
    if not (is_srun or (program == "flurm" and is_short_command(sys.argv[1:]))):
        return
    # The launcher checks these too, but its fallback would cost a second start of Python.
    if "0" in (os.environ.get("FLURM_WARM"), os.environ.get("FLURM_NATIVE")) or "SLURM_JOB_ID" in os.environ:
        return
    word_count = len(sys.argv) - (program == "srun")  # That script has inserted its name.
    options = sys.orig_argv[1:-word_count]  # Installers put flags such as -E in the shebang line.
    letters = "".join(option[1:] for option in options)
    if letters.removesuffix("Xutf8").strip("BEIPs") or not all(option.startswith("-") for option in options):
        return
    try:
        # Python may have added LC_CTYPE to its environment, which a job must not inherit.
        with open("/proc/self/environ", "rb") as file:
            entries = [entry.partition(b"=") for entry in file.read().split(b"\0")]
        environment: dict[bytes, bytes] = {}
        for name, equals, value in entries:
            if equals:
                environment.setdefault(name, value)
        launcher = [PROGRAM, sys.executable, f"-{letters}" if "P" in letters else f"-P{letters}"]
        if not is_srun:
            os.execve(PROGRAM, [*launcher, FRESH_CODE, *sys.argv], environment)  # noqa: S606
    except OSError, ValueError:
        return
    from flurm.client import srun_proxy

    srun_proxy.run([*launcher, "pass"], environment)  # The proxy is its own fallback.


def restore_process_name() -> None:
    """After the launcher's fallback, name this process after the program, so that `pkill sbatch` finds it."""
    if FRESH_CODE in sys.orig_argv[3:6]:
        try:
            with open("/proc/self/comm", "wb") as file:
                file.write(os.fsencode(sys.argv[0].rpartition("/")[2]))
        except OSError:
            return
