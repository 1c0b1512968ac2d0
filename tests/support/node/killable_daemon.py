"""A minimal node daemon that tests run as a subprocess and kill.

It reads one JSON `[job_id, script]` per line from standard input and launches the script, or forgets the job if the
script is null. It prints each event with the job id and wait status.
"""

import json
import sys
from pathlib import Path

from flurm.node.launcher import Launcher
from flurm.node.step_events import StepEvent
from tests.support.node.harness import batch_spec


def main() -> None:
    directory = Path(sys.argv[1])
    launcher = Launcher(directory / "spool", "n1", print_event, use_cgroups=False)
    launcher.start()
    for line in sys.stdin:
        job_id, script = json.loads(line)
        if script is None:
            launcher.purge(job_id)
            print("forgotten", job_id, flush=True)
        else:
            launcher.launch(batch_spec(job_id, script, directory / "work"))


def print_event(event: StepEvent) -> None:
    status = getattr(event, "wait_status", None)
    print(type(event).__name__, event.key.job_id, "" if status is None else status, flush=True)


if __name__ == "__main__":
    main()
