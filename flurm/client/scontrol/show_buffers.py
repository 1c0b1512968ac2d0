"""`scontrol show burst` and `show bbstat`."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from flurm.client.connection import Controller
from flurm.client.errors import CommandError, Refused
from flurm.client.texts import moment, or_null, user_name
from protocol import messages as wire
from protocol.constants import NO_VAL, BurstBufferFlag, BurstBufferState, MessageType

__all__ = ["buffers", "status"]

_UNITS = [(base**power, letter + ending) for power, letter in enumerate("KMGTP", 1)
          for base, ending in ((1000, "B"), (1024, "iB"))]  # fmt: skip
_FLAGS = ("DISABLE_PERSISTENT", "EMULATE_CRAY", "ENABLE_PERSISTENT", "PRIVATE_DATA", "TEARDOWN_FAILURE")


def status(words: list[str], controller: Controller) -> int:
    """Print what the site's script says to these words; the exit status."""
    asked = wire.BurstBufferStatusRequest(list(words))
    try:
        told = controller.fetch(wire.BurstBufferStatusResponse, MessageType.REQUEST_BURST_BUFFER_STATUS, asked)
    except Refused as error:
        raise CommandError(f"slurm_load_burst_buffer_stat error: {error}") from error
    sys.stdout.write(told.status_resp or "")
    return 0


def buffers(controller: Controller, *, one_line: bool, verbose: bool) -> int:
    """Print the terms, pools and buffers; the exit status."""
    try:
        told = controller.fetch(wire.BurstBufferInfoResponse, MessageType.REQUEST_BURST_BUFFER_INFO, None)
    except Refused as error:
        raise CommandError(f"slurm_load_burst_buffer_info error: {error}") from error
    for plugin in told.bb_array:
        print((" " if one_line else "\n  ").join(_terms(plugin)))
        if plugin.buffers:
            print("  Allocated Buffers:", *(_buffer(each, verbose) for each in plugin.buffers), sep="\n    ")
        if plugin.use:
            lines = (f"{_user(each.user_id__2)} Used={_size(each.used)}" for each in plugin.use)
            print("  Per User Buffer Use:", *lines, sep="\n    ")
    return 0


def _terms(plugin: wire.BurstBufferInfo) -> Iterator[str]:
    yield f"Name={plugin.name} DefaultPool={or_null(plugin.default_pool)} {_room(plugin)}"
    yield from (f"PoolName[{number}]={pool.name} {_room(pool)}" for number, pool in enumerate(plugin.pool))
    yield "Flags=" + ",".join(name.title().replace("_", "") for name in _FLAGS if plugin.flags & BurstBufferFlag[name])
    yield from [f"PollInterval={plugin.poll_interval}"] if plugin.poll_interval else ()
    yield (
        f"StageInTimeout={plugin.stage_in_timeout} StageOutTimeout={plugin.stage_out_timeout} "
        f"ValidateTimeout={plugin.validate_timeout} OtherTimeout={plugin.other_timeout}"
    )
    if plugin.allow_users or plugin.deny_users:
        yield f"AllowUsers={plugin.allow_users}" if plugin.allow_users else f"DenyUsers={plugin.deny_users}"
    yield f"GetSysState={or_null(plugin.get_sys_state)}"
    yield f"GetSysStatus={or_null(plugin.get_sys_status)}"


def _room(of: wire.BurstBufferInfo | wire.BurstBufferInfoResponsePool) -> str:
    return (
        f"Granularity={_size(of.granularity)} TotalSpace={_size(of.total_space)} "
        f"FreeSpace={_size(max(0, of.total_space - of.unfree_space))} UsedSpace={_size(of.used_space)}"
    )


def _buffer(each: wire.BurstBufferInfoResponseBuffers, verbose: bool) -> str:
    job = each.job_id if each.array_task_id == NO_VAL else f"{each.array_job_id}_{each.array_task_id}({each.job_id})"
    states = {int(state): state.name.lower().replace("_", "-") for state in BurstBufferState}
    told = {
        "Account": each.account, "CreateTime": moment(each.create_time), "Partition": each.partition,
        "Pool": each.pool, "QOS": each.qos, "Size": _size(each.size), "State": states.get(each.state, str(each.state)),
    }  # fmt: skip
    shown = (f"{key}={or_null(text)}" for key, text in told.items() if verbose or key not in _VERBOSE)
    return " ".join([f"JobID={job}" if each.job_id else f"Name={each.name__2}", *shown, _user(each.user_id)])


_VERBOSE = ("Account", "Partition", "QOS")


def _user(uid: int) -> str:
    return f"UserID={user_name(uid)}({uid})"


def _size(count: int) -> str:
    """In the largest unit that it is a whole number of."""
    return next((f"{count // unit}{name}" for unit, name in reversed(_UNITS) if count and not count % unit), str(count))
