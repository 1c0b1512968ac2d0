"""A helper process that runs SPANK plugins in the slurmd or job_script context (see `daemon_side`).

It is started with `python -m` and reads one JSON line: the site's plugin stack, plus "hook" and "environment" for a job
hook. Plugin output goes to stderr, which is flurmd's log. It replies with JSON lines:

    {"hooks": ["init", ...]}                the plugins are loaded and implement these hooks
    {"goes_on": true, "complaints": []}     the result of the hook, or of init

In the slurmd context it then waits for EOF on its input and calls slurmd_exit. With "only_loads" it calls no hook.
"""

import json
import os
from typing import Any

from flurm.slurm.spank.callbacks import HOOKS
from flurm.slurm.spank.library import SpankContext
from flurm.slurm.spank.stack import LogTarget, PluginStack
from protocol.spank import CONTROL_PREFIX, NO_ARGUMENT


def main() -> None:
    """Load SPANK plugins and run the hook that flurmd requests on stdin, replying on stdout.

    Both streams carry JSON lines and are kept away from the plugins.
    """
    requests, replies = os.fdopen(os.dup(0)), os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(2, 1)
    request = json.loads(requests.readline())
    hook = request.get("hook", "init")
    os.environ.pop("PYTHONPATH", None)
    stack = _make_slurmd_stack(request) if hook == "init" else _make_job_script_stack(request)
    succeeded = stack.load(request["plugins"], request["slurm_conf"])
    if should_call := succeeded and "only_loads" not in request:
        print(json.dumps({"hooks": [name for name in HOOKS if stack.has_hook(name)]}), file=replies)
        succeeded = stack.call(hook)
    print(json.dumps({"goes_on": succeeded, "complaints": stack.errors}), file=replies)
    if should_call and succeeded and hook == "init":
        requests.read()
        stack.call("slurmd_exit")


def _make_slurmd_stack(request: dict[str, Any]) -> PluginStack:
    """Return an empty SPANK plugin stack for the slurmd context, logging to stderr at flurmd's level."""
    return PluginStack(SpankContext.SLURMD, LogTarget(), LogTarget(2, request["level"], "spank: "))


def _make_job_script_stack(request: dict[str, Any]) -> PluginStack:
    """Return an empty SPANK plugin stack for the job_script context of the job in `request`.

    This process's environment is replaced with that of the job's prolog or epilog.
    """
    environment: dict[str, str] = request["environment"]
    os.environ.clear()
    os.environ.update({name: value.partition("\0")[0] for name, value in environment.items()})
    stack = PluginStack(
        SpankContext.JOB_SCRIPT,
        LogTarget(),
        LogTarget(2, request["level"], f"spank: job {environment['SLURM_JOB_ID']}: "),
    )
    names = {"job_id": "SLURM_JOB_ID", "uid": "SLURM_JOB_UID", "gid": "SLURM_JOB_GID"}
    stack.state.items = {item: int(environment[name]) for item, name in names.items()}
    stack.state.option_values = {
        name.removeprefix(CONTROL_PREFIX): None if value == NO_ARGUMENT else value
        for name, value in environment.items()
    }
    return stack


if __name__ == "__main__":
    main()
