"""`scontrol show burst` and `show bbstat`."""

import sys
from collections.abc import Iterator

from flurm.client.connection import ControllerClient
from flurm.client.errors import CommandError, RpcError
from flurm.client.formatting import format_time, or_null, user_name
from protocol import messages as wire
from protocol.constants import NO_VAL, BurstBufferFlag, BurstBufferState, MessageType

_UNITS = [
    (base**power, letter + ending)
    for power, letter in enumerate("KMGTP", 1)
    for base, ending in ((1000, "B"), (1024, "iB"))
]
_FLAGS = ("DISABLE_PERSISTENT", "EMULATE_CRAY", "ENABLE_PERSISTENT", "PRIVATE_DATA", "TEARDOWN_FAILURE")


def show_bbstat(args: list[str], controller: ControllerClient) -> int:
    """Print the output of the site's burst buffer status script and return the exit status."""
    request = wire.BurstBufferStatusRequest(list(args))
    try:
        response = controller.fetch(wire.BurstBufferStatusResponse, MessageType.REQUEST_BURST_BUFFER_STATUS, request)
    except RpcError as error:
        raise CommandError(f"slurm_load_burst_buffer_stat error: {error}") from error
    sys.stdout.write(response.status_resp or "")
    return 0


def show_buffer_info(controller: ControllerClient, *, one_line: bool, verbose: bool) -> int:
    """Print the burst buffer settings, pools and allocations, and return the exit status."""
    try:
        response = controller.fetch(wire.BurstBufferInfoResponse, MessageType.REQUEST_BURST_BUFFER_INFO, None)
    except RpcError as error:
        raise CommandError(f"slurm_load_burst_buffer_info error: {error}") from error
    for plugin in response.bb_array:
        print((" " if one_line else "\n  ").join(_plugin_config_lines(plugin)))
        if plugin.buffers:
            print("  Allocated Buffers:", *(_format_buffer(entry, verbose) for entry in plugin.buffers), sep="\n    ")
        if plugin.use:
            lines = (f"{_format_user(entry.user_id__2)} Used={_format_size(entry.used)}" for entry in plugin.use)
            print("  Per User Buffer Use:", *lines, sep="\n    ")
    return 0


def _plugin_config_lines(plugin: wire.BurstBufferInfo) -> Iterator[str]:
    """Yield a burst buffer plugin's pools, flags and timeouts for `scontrol show burst`."""
    yield f"Name={plugin.name} DefaultPool={or_null(plugin.default_pool)} {_format_space(plugin)}"
    yield from (f"PoolName[{number}]={pool.name} {_format_space(pool)}" for number, pool in enumerate(plugin.pool))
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


def _format_space(pool: wire.BurstBufferInfo | wire.BurstBufferInfoResponsePool) -> str:
    """Format a burst buffer pool's granularity and its total, free and used space."""
    return (
        f"Granularity={_format_size(pool.granularity)} TotalSpace={_format_size(pool.total_space)} "
        f"FreeSpace={_format_size(max(0, pool.total_space - pool.unfree_space))} "
        f"UsedSpace={_format_size(pool.used_space)}"
    )


def _format_buffer(entry: wire.BurstBufferInfoResponseBuffers, verbose: bool) -> str:
    """Format one allocated burst buffer. `verbose` adds its account, partition and QOS."""
    job = (
        entry.job_id if entry.array_task_id == NO_VAL else f"{entry.array_job_id}_{entry.array_task_id}({entry.job_id})"
    )
    states = {int(state): state.name.lower().replace("_", "-") for state in BurstBufferState}
    fields = {
        "Account": entry.account,
        "CreateTime": format_time(entry.create_time),
        "Partition": entry.partition,
        "Pool": entry.pool,
        "QOS": entry.qos,
        "Size": _format_size(entry.size),
        "State": states.get(entry.state, str(entry.state)),
    }
    items = (f"{key}={or_null(text)}" for key, text in fields.items() if verbose or key not in _VERBOSE_ONLY_KEYS)
    return " ".join([f"JobID={job}" if entry.job_id else f"Name={entry.name__2}", *items, _format_user(entry.user_id)])


_VERBOSE_ONLY_KEYS = ("Account", "Partition", "QOS")


def _format_user(uid: int) -> str:
    """Format a user as `UserID=name(uid)`."""
    return f"UserID={user_name(uid)}({uid})"


def _format_size(count: int) -> str:
    """Format a byte count in the largest unit that divides it evenly."""
    return next((f"{count // unit}{name}" for unit, name in reversed(_UNITS) if count and not count % unit), str(count))
