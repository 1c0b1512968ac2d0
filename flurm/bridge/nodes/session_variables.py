"""The variables that name a socket, a terminal or a directory of the submitter's login session.

On another machine they name nothing, and programs such as Podman, Jupyter and ssh fail where they would work without.
"""

import contextlib
import re

from flurm.core.records.jobs import Job
from protocol.job_variables import find_explicit_names, parse_environment

_NAMES = re.compile(
    r"""(XDG_(RUNTIME_DIR|SEAT|VTNR|SESSION_\w+)|DBUS_SESSION_BUS_ADDRESS|DISPLAY|WAYLAND_DISPLAY|XAUTHORITY
    |SSH_(AGENT_PID|AUTH_SOCK|CLIENT|CONNECTION|TTY)|GPG_(AGENT_INFO|TTY)|TMUX|TMUX_PANE|STY|HOSTNAME
    |VSCODE_(IPC_HOOK_CLI|GIT_\w+))=|(GIT_ASKPASS|BROWSER)=.*/\.(vscode|cursor)-server/""",
    re.VERBOSE,
)


def without_foreign_session(environment: list[str], job: Job, host_name: str) -> list[str]:
    """Return a job's environment for a host. A variable that its submitter has named stays."""
    is_submit_host = (job.spec.submit_host or "").partition(".")[0] == host_name.partition(".")[0]
    if is_submit_host or not (foreign := {item.partition("=")[0] for item in environment if _NAMES.match(item)}):
        return environment
    with contextlib.suppress(TypeError, ValueError):  # Anybody can send a malformed list of names.
        variables, line = parse_environment(environment), job.script.submit_line or ""
        names = find_explicit_names(variables, job.spec.spank_environment, line, "")
        foreign -= names.parameters | names.required
    return [item for item in environment if item.partition("=")[0] not in foreign]
