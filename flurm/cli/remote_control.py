"""Administrative requests from an automatic host that runs no controller at present."""

import json
import os
from pathlib import Path
from typing import Any

import click
import msgspec

from flurm.cli.common import ControlPermissionError, NotRunningError, RunsElsewhereError
from flurm.config import Config, ConfigError
from flurm.config.directories import is_spare
from flurm.controller.join.automatic_hosts import administer
from flurm.controller.join.client import JoinError
from flurm.controller.join.credential import CREDENTIAL_FILE
from flurm.controller.join.messages import MessageTooLongError
from protocol import admin_requests as admin

LOCAL_CALLS = ("releases.", "backup.", "log.", "recon.", "sys.", "accounting.flush", "accounting.repair_history",
    "consensus.force_election")  # fmt: skip
"""The prefixes of the requests that are about the process or the files of one controller."""


def ask_leader(
    config: Config, request: admin.AdminRequest[Any], timeout_s: float, cause: NotRunningError
) -> dict[str, Any]:
    """Return the leader's response to a request. Raises ClickException, or `cause` if a local controller is missing."""
    name, is_spare_host = request.call_name(), is_spare(config.state_dir)
    if not os.access(Path(config.state_dir, CREDENTIAL_FILE), os.R_OK):
        raise ControlPermissionError("this command requires root") if is_spare_host else cause
    if name.startswith(LOCAL_CALLS):
        names = ", ".join(controller.name for controller in config.controllers)
        text = f"this command is about a controller's own process or files; run it on one of: {names}"
        raise RunsElsewhereError(text) if is_spare_host else cause
    try:
        line = administer(config, name, json.dumps(msgspec.structs.asdict(request)).encode(), timeout_s)
    except (JoinError, ConfigError) as error:
        raise (NotRunningError(f"no leader took the request: {error}") if is_spare_host else cause) from error
    except (OSError, MessageTooLongError) as error:
        raise click.ClickException(
            f"the leader did not answer ({error}); check whether the command took effect before you repeat it"
        ) from error
    response: dict[str, Any] = json.loads(line)
    return response
