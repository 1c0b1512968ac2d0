"""A program that runs shell commands or Python statements as one user on one host, so that no run pays for a login.

It reads a JSON request from each line of its input, and answers each with a line. The output of a run goes to the files
`$OUT` and `$OUT.err`, and that of the run before is in `$OUT.previous`. This file imports nothing from the benchmark,
because it may run on another checkout's Python.
"""

import contextlib
import json
import os
import signal
import sys
import time
import traceback
from pathlib import Path

TIMEOUT_S = 1800
MAX_REPORTED_BYTES = 1000
OUT = f"/dev/shm/bench-{os.getuid()}"
ERR = f"{OUT}.err"


def run_shell(code: str, variables: dict[str, object]) -> tuple[int, int]:
    """Run a command, and return its exit status and the peak memory of its largest process in KiB."""
    environment = os.environ | {name: str(value) for name, value in variables.items()} | {"OUT": OUT}
    write = os.O_WRONLY | os.O_CREAT
    streams = [(0, os.devnull, os.O_RDONLY), (1, OUT, write), (2, ERR, write)]
    pid = os.posix_spawn(
        "/bin/bash",
        ["bash", "-ec", code],
        environment,
        file_actions=[(os.POSIX_SPAWN_OPEN, *stream, 0o600) for stream in streams],
        setpgroup=0,
        setsigdef=[signal.SIGPIPE],
    )
    signal.signal(signal.SIGALRM, lambda *_: os.killpg(pid, signal.SIGKILL))
    _, status, usage = os.wait4(pid, 0)
    return os.waitstatus_to_exitcode(status), usage.ru_maxrss


def run_python(code: str, variables: dict[str, object]) -> tuple[int, int]:
    """Run statements in this process, as a program that has imported `flurm` would. Its memory is read from outside."""
    import flurm

    signal.signal(signal.SIGALRM, signal.default_int_handler)
    with open(OUT, "w") as out, open(ERR, "w") as err, contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            exec(code, {"flurm": flurm, **variables})
        except Exception, KeyboardInterrupt:
            traceback.print_exc()
            return 1, 0
    return 0, 0


def read_end(path: str) -> str:
    """Return the last lines of a file."""
    with open(path, "rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - MAX_REPORTED_BYTES))
        return file.read().decode(errors="replace").strip()


def main() -> None:
    """Serve requests until the input ends."""
    run = {"shell": run_shell, "python": run_python}[sys.argv[1]]
    for line in sys.stdin:
        request = json.loads(line)
        for path in (OUT, ERR):
            with contextlib.suppress(FileNotFoundError):
                Path(path).replace(path.replace(OUT, f"{OUT}.previous"))
        signal.alarm(TIMEOUT_S)
        begun_s = time.monotonic()
        status, peak_kib = run(request["code"], request["variables"])
        wall_s = time.monotonic() - begun_s
        signal.alarm(0)
        print(json.dumps([status, wall_s, peak_kib, read_end(OUT), read_end(ERR)]), flush=True)


if __name__ == "__main__":
    main()
