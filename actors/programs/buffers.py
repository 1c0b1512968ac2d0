"""A call of burst_buffer.lua as an order to the keeper, and what its process (`buffer_call.py`) has answered."""

from __future__ import annotations

import json
import os
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import structlog

from actors.programs.trusted import check_writers
from flurm.bridge.buffers.calls import Answered, Asked
from flurm.bridge.jobs.hooks import CONSTANTS
from flurm.bridge.lua import SLURM_TABLE
from flurm.config.burst_buffer import script_of, terms_of
from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.core.records.buffers import PLUGIN
from flurm.core.records.cluster import Cluster
from flurm.core.records.statuses import exit_parts
from flurm.extras import lacking
from flurm.interpreter import interpreter_environment

__all__ = ["answered", "check", "order_of"]

_CALLER = Path(__file__).with_name("buffer_call.py")

log = structlog.get_logger(__name__)


def check(config: Config) -> None:
    """Refuse burst buffers without a script that may be run, or without Lua. Raises ConfigError."""
    if terms_of(config) is None:
        return
    try:
        check_writers(script_of(config))
        _packages()
    except OSError as error:
        file = config.slurm_conf or config.source or "defaults"
        raise ConfigError(
            f"cannot run the burst buffer script: {error}", file=file, key="BurstBufferType", value=PLUGIN
        ) from error


def order_of(asked: Asked, run: int, limit_s: int, cluster: Cluster, config: Config) -> dict[str, Any]:
    """The order for a call. Raises OSError where the script may not be run."""
    script, files = script_of(config), asked.files | {"path_file": ""}
    check_writers(script)
    call = {
        "script": str(script), "function": asked.function.value, "arguments": asked.arguments, "files": list(files),
        "packages": _packages(), "prelude": SLURM_TABLE,
        "constants": CONSTANTS | {"CLUSTER_NAME": config.cluster_name, "SLURM_BB_BUSY": "BUSY"},
    }  # fmt: skip
    kept = {name: os.environ[name] for name in ("LUA_PATH", "LUA_CPATH") if name in os.environ}
    environment = {"PATH": os.environ.get("PATH", os.defpath), **kept, **interpreter_environment()}
    return {
        "run": run,
        "argv": [sys.executable, "-P", "-S", str(_CALLER)],
        "env": environment | ({"SLURM_CONF": config.slurm_conf} if config.slurm_conf else {}),
        "names": {},
        "files": files | {"CALL": json.dumps(call), "ANSWER": ""},
        "answer": "ANSWER",
        "uid": cluster.settings.slurm_user_id,
        "login": False,
        "limit_s": limit_s,
    }


def _packages() -> str:
    """The folder that has lupa."""
    found = find_spec("lupa")
    if found is None or found.origin is None:
        raise FileNotFoundError(lacking(PLUGIN, "lua"))
    return str(Path(found.origin).parents[1])


def answered(function: str, job_id: int | None, answer: str, status: int, error: str | None) -> tuple[Answered, bool]:
    """What a call has come to, and whether the function has returned; what the script has logged is logged."""
    last: dict[str, Any] = {}
    for line in answer.splitlines():
        with suppress(ValueError):  # one that was cut off
            last = json.loads(line)
            if "log" in last:
                method = {"error": log.error, "info": log.info}.get(last["log"], log.debug)
                method(PLUGIN, function=function, job=job_id, said=last["text"])
    if "failed" in last:
        return Answered(last["failed"], last.get("text"), last.get("path_file", "")), True
    code, signal_number = exit_parts(status)
    ended = (
        f"the script was killed by signal {signal_number}" if signal_number else f"the script exited with status {code}"
    )
    return Answered(True, last.get("error") or error or ended), False
