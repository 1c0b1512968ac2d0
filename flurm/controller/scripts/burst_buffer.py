"""Builds script runner requests for burst_buffer.lua calls, and parses the results of `buffer_call.py`."""

import json
import os
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import structlog

from flurm.bridge.burst_buffer.script_calls import ScriptCall, ScriptResult
from flurm.config.burst_buffer import burst_buffer_script_path, burst_buffer_settings
from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.core.records.burst_buffer import PLUGIN
from flurm.core.records.cluster import Cluster
from flurm.core.records.wait_status import split_wait_status
from flurm.slurm.lua.script_constants import CONSTANTS
from flurm.slurm.lua.slurm_table import SLURM_TABLE
from flurm.slurm.script_permissions import check_script_permissions
from flurm.util.interpreter import interpreter_environment
from flurm.util.optional_deps import missing_extra_message

_CALL_SCRIPT = Path(__file__).with_name("buffer_call.py")

log = structlog.get_logger(__name__)


def check_burst_buffer_config(config: Config) -> None:
    """Raise ConfigError if burst buffers are configured but the script cannot be run or lupa is missing."""
    if burst_buffer_settings(config) is None:
        return
    try:
        check_script_permissions(burst_buffer_script_path(config))
        _lupa_site_directory()
    except OSError as error:
        file = config.slurm_conf or config.source or "defaults"
        raise ConfigError(
            f"cannot run the burst buffer script: {error}", file=file, key="BurstBufferType", value=PLUGIN
        ) from error


def build_run_request(
    script_call: ScriptCall, run_id: int, limit_s: int, cluster: Cluster, config: Config
) -> dict[str, Any]:
    """Build the script runner request for a burst_buffer.lua call. Raises OSError if it must not be run."""
    script, files = burst_buffer_script_path(config), script_call.files | {"path_file": ""}
    check_script_permissions(script)
    call = {
        "script": str(script),
        "function": script_call.function.value,
        "arguments": script_call.arguments,
        "files": list(files),
        "packages": _lupa_site_directory(),
        "yaml_packages": [str(Path(spec.origin).parents[1])] if (spec := find_spec("yaml")) and spec.origin else [],
        "lua_version": config.lua_version,
        "prelude": SLURM_TABLE,
        "constants": CONSTANTS | {"CLUSTER_NAME": config.cluster_name, "SLURM_BB_BUSY": "BUSY"},
    }
    lua_paths = {name: os.environ[name] for name in ("LUA_PATH", "LUA_CPATH") if name in os.environ}
    environment = {"PATH": os.environ.get("PATH", os.defpath), **lua_paths, **interpreter_environment()}
    return {
        "run": run_id,
        "argv": [sys.executable, "-P", "-S", str(_CALL_SCRIPT)],
        "env": environment | ({"SLURM_CONF": config.slurm_conf} if config.slurm_conf else {}),
        "names": {},
        "files": files | {"CALL": json.dumps(call), "ANSWER": ""},
        "answer": "ANSWER",
        "uid": cluster.settings.slurm_user_id,
        "login": False,
        "limit_s": limit_s,
    }


def _lupa_site_directory() -> str:
    """Return the directory from which lupa can be imported."""
    spec = find_spec("lupa")
    if spec is None or spec.origin is None:
        raise FileNotFoundError(missing_extra_message(PLUGIN, "lua"))
    return str(Path(spec.origin).parents[1])


def parse_call_result(
    function: str, job_id: int | None, result_text: str, status: int, error: str | None
) -> tuple[ScriptResult, bool]:
    """Parse the result file of a burst_buffer.lua call, and log its messages.

    `status` is the process's wait status, and `error` the script runner's error, if any. Return (result, whether the
    function returned).
    """
    last: dict[str, Any] = {}
    for line in result_text.splitlines():
        with suppress(ValueError):  # The line was truncated.
            last = json.loads(line)
            if "log" in last:
                method = {"error": log.error, "info": log.info}.get(last["log"], log.debug)
                method(PLUGIN, function=function, job=job_id, said=last["text"])
    if "failed" in last:
        return ScriptResult(last["failed"], last.get("text"), last.get("path_file", "")), True
    code, signal_number = split_wait_status(status)
    exit_message = (
        f"the script was killed by signal {signal_number}" if signal_number else f"the script exited with status {code}"
    )
    return ScriptResult(True, last.get("error") or error or exit_message), False
