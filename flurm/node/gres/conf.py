"""Resolution of a node's GRES devices from gres.conf, autodetection and the node's Gres setting.

gres.conf takes precedence. GPUs are detected if AutoDetect is set or if no line names a GPU's file. Shards and MPS
without a file are spread over the GPUs. Any other declared GRES is assumed to exist; for GPUs that applies only with
AutoDetect=off or if they are not declared in a slurm.conf.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from flurm.config.errors import ConfigError
from flurm.config.slurmconf import parse_file
from flurm.config.slurmconf.companions import GRES_CONF
from flurm.config.slurmconf.parser import ParsedFile, Setting
from flurm.core.jobs.targets import format_tasks, parse_tasks
from flurm.core.records.gres import GPU, SHARED_GRES, Device, Devices, gres_totals, parse_gres_count, parse_node_gres
from flurm.node.gres.detect import DETECTORS, GpuHost, detect_gpus
from flurm.node.gres.flags import INHERITED_FLAGS, ineffective_flags, inherit_env_flags, merge_flags, parse_flags
from flurm.node.gres.host import GpuDriverError
from flurm.slurm.gres_device import GresDevice
from protocol.hostlist import HostlistError, expand

ConfLine = dict[str, Setting]


def load_gres_devices(
    node: str, gres: str | None, conf_dir: str, host: GpuHost, *, detects: bool = True, as_slurmd: bool = False
) -> tuple[GresDevice, ...]:
    """Return a node's GRES devices in index order. Raises ConfigError.

    With `detects`, GPUs are detected even if the node declares no Gres. With `as_slurmd`, declared GPUs that are not
    found count as missing even without AutoDetect.
    """
    lines, declared_gres = _read_node_lines(Path(conf_dir, GRES_CONF.file), node), parse_node_gres(gres)
    configured = _configured_devices(lines, conf_dir)
    mode = _autodetect_mode(lines)
    expects_gpus = any(entry.name == GPU for entry in declared_gres) if gres else detects
    gpus = sorted((entry for entry in configured if entry.name == GPU and entry.files), key=_file_sort_key)
    must_be_found = as_slurmd if mode is None else mode != "off"
    if mode or (expects_gpus and not gpus):
        try:
            detected = [_with_general_flags(entry, configured) for entry in detect_gpus(host, mode or "full")]
        except GpuDriverError as error:
            host.warn(f"{error}; no GPUs were detected; repair the driver, then reconfigure or restart flurmd")
            host.on_driver_error(error)
            gpus, configured, must_be_found = [], [entry for entry in configured if entry.name != GPU], True
            declared_gres = tuple(entry for entry in declared_gres if entry.name not in SHARED_GRES)
        else:
            gpus = _merge_detected(gpus, [_with_declared_type(entry, declared_gres) for entry in detected])
            if not must_be_found and _lacks_gpus_without_proc(gpus, declared_gres, host):
                host.warn(f"the detected {format_node_gres(gpus)} does not match {gres}; GPUs are scheduled as a count")
                gpus = []
    devices = _in_index_order(gpus, configured, declared_gres)
    if any("env_uuid" in entry.flags and not (entry.uuid or entry.vendor_uuid) for entry in devices):
        host.warn(
            "gres.conf sets Flags=env_uuid, but not every GPU has a detected UUID; jobs get device numbers for those"
        )
    known = {*(entry.name for entry in devices), *([GPU] if must_be_found else [])}
    return (
        *devices,
        *(GresDevice(entry.name, entry.type, count=entry.count) for entry in declared_gres if entry.name not in known),
    )


def _configured_devices(lines: list[ConfLine], conf_dir: str) -> list[GresDevice]:
    """Return the devices that these gres.conf lines define. Raises ConfigError, also for a duplicate file."""
    devices = [device for line in lines if "Name" in line for device in _parse_devices(line)]
    for (_, files), times in Counter((entry.name, entry.files) for entry in devices if entry.files).items():
        if times > 1:
            raise ConfigError(
                "this device file is listed twice", file=f"{conf_dir}/{GRES_CONF.file}", key="File", value=files[0]
            )
    return list(inherit_env_flags(devices))


def _in_index_order(gpus: list[GresDevice], configured: list[GresDevice], declared_gres: Devices) -> list[GresDevice]:
    """Return the GPUs, then the other configured devices, then the shards and MPS spread over the GPUs."""
    others = [entry for entry in configured if entry.name not in SHARED_GRES and (entry.name != GPU or not gpus)]
    devices = [*gpus, *others]
    for name in SHARED_GRES:
        amounts = [GresDevice(name, count=entry.count) for entry in declared_gres if entry.name == name]
        devices += _spread_shares([entry for entry in configured if entry.name == name] or amounts, gpus)
    return devices


def gres_conf_errors(parsed: ParsedFile, nodes: Collection[str] | None = None) -> Iterator[ConfigError]:
    """Yield the errors in gres.conf that would keep flurmd from starting on `nodes`, or on any node."""
    for line in (parsed.effective_settings(), *_record_lines(parsed)):
        try:
            if (
                "NodeName" in line
                and nodes is not None
                and not any(name in nodes for name in expand_setting(line["NodeName"]))
            ):
                continue
            _autodetect_mode([line])
            if "Name" in line:
                _parse_devices(line)
        except ConfigError as error:
            yield error


def gres_conf_warnings(parsed: ParsedFile) -> Iterator[ConfigError]:
    """Yield the settings of gres.conf that have no effect, or another one than in slurmd, with the consequence."""
    lines = _record_lines(parsed)
    modes = {e["AutoDetect"].value.lower() for e in (parsed.effective_settings(), *lines) if "AutoDetect" in e}
    for line in lines:
        if "Name" not in line:
            unused = (setting for key, setting in line.items() if key not in ("NodeName", "AutoDetect"))
            yield from (setting.error("has no effect on a line without Name") for setting in unused)
            continue
        name, has_files = line["Name"].value, "File" in line or "MultipleFiles" in line
        line_modes = {line["AutoDetect"].value.lower()} if "AutoDetect" in line else modes
        if flags := line.get("Flags"):
            has_uuids = bool(line_modes - {"off", "oneapi", "nrt"}) or not (line_modes or has_files)
            yield from map(flags.error, ineffective_flags(name, {*flags.value.lower().split(",")}, has_uuids=has_uuids))
        for setting in filter(None, map(line.get, ("Cores", "CPUs", "Links"))):
            if name in SHARED_GRES:
                yield setting.error(f"has no effect; {name} uses the value of its GPU")
            elif not has_files:
                yield setting.error("has no effect on a line without File")
            elif name == GPU and line_modes - {"off"}:
                yield setting.error("flurmd uses this value even if AutoDetect finds another; slurmd drains the node")


def format_node_gres(devices: Sequence[GresDevice]) -> str:
    """Return the Gres setting for a node with these devices, such as `gpu:a100:2`."""
    counts = Counter(f"{entry.name}:{entry.type}".rstrip(":") for entry in devices)
    return ",".join(f"{label}:{count}" for label, count in counts.items())


def gres_conf_lines(node: str, devices: Sequence[GresDevice]) -> Iterator[str]:
    """Yield the gres.conf lines that describe a node's devices."""
    if any(entry.uuid or entry.runtime_index or entry.unmanaged_before for entry in devices) or list(devices) != sorted(
        devices, key=_file_sort_key
    ):
        yield f"NodeName={node} AutoDetect=full"
        return
    for entry in devices:
        yield f"NodeName={node} {describe_device(entry)}"


def describe_device(entry: GresDevice) -> str:
    """Format a device in the syntax of gres.conf, without its count."""
    values = {
        "Type": entry.type, "File" if len(entry.files) == 1 else "MultipleFiles": ",".join(entry.files),
        "Cores": format_tasks(entry.cores), "Links": entry.links, "Flags": ",".join(entry.flags),
    }  # fmt: skip
    return " ".join([f"Name={entry.name}", *(f"{key}={v}" for key, v in values.items() if v)])


def _file_sort_key(device: GresDevice) -> str:
    """Return a key that sorts GRES devices by file name, with /dev/nvidia2 before /dev/nvidia10."""
    return re.sub(r"[0-9]+", lambda number: number[0].zfill(9), ",".join(device.files))


def _read_node_lines(path: Path, node: str) -> list[ConfLine]:
    """Return the global settings and the lines of gres.conf that apply to a node."""
    if not path.exists():
        return []
    parsed = parse_file(str(path), GRES_CONF).require_valid()
    lines = _record_lines(parsed)
    return [
        parsed.effective_settings(),
        *(entry for entry in lines if "NodeName" not in entry or node in expand_setting(entry["NodeName"])),
    ]


def _record_lines(parsed: ParsedFile) -> list[ConfLine]:
    """Return each Name or NodeName line of gres.conf as a dict of its settings, including the first."""
    records = [(kind, entry) for kind, entries in parsed.records.items() for entry in entries]
    files = list(dict.fromkeys(entry.name.file for _, entry in records))
    records.sort(key=lambda pair: (files.index(pair[1].name.file), pair[1].name.line))
    return [{kind: entry.name, **entry.settings} for kind, entry in records]


def expand_setting(setting: Setting) -> list[str]:
    """Expand the ranges in a setting's value, such as /dev/nvidia[0-3]. Raises ConfigError."""
    try:
        return expand(setting.value)
    except HostlistError as error:
        raise setting.error("expected names, with ranges as in [0-3]") from error


def _autodetect_mode(lines: list[ConfLine]) -> str | None:
    """Return the last AutoDetect value in lower case, or None. Raises ConfigError if it is invalid."""
    setting = next((entry["AutoDetect"] for entry in reversed(lines) if "AutoDetect" in entry), None)
    if setting is not None and setting.value.lower() not in DETECTORS:
        raise setting.error(f"expected one of {', '.join(DETECTORS)}")
    return None if setting is None else setting.value.lower()


def _parse_devices(line: ConfLine) -> list[GresDevice]:
    """Return the devices that one gres.conf line defines. Raises ConfigError."""
    device = _parse_device_attributes(line)
    files: list[tuple[str, ...]] = [(entry,) for entry in expand_setting(line["File"])] if "File" in line else []
    files += [tuple(expand_setting(line["MultipleFiles"]))] if "MultipleFiles" in line else []
    if files and "Count" in line and device.name not in SHARED_GRES and device.count != len(files):
        raise line["Count"].error(f"expected {len(files)}, the number of device files")
    return [replace(device, files=entry, count=max(1, device.count // len(files))) for entry in files] or [device]


def _parse_device_attributes(line: ConfLine) -> GresDevice:
    """Parse a gres.conf line into a device without files. Raises ConfigError."""
    text = {key: entry.value for key, entry in line.items()}
    count, cores = parse_gres_count(text.get("Count", "1")), 0
    if count is None:
        raise line["Count"].error("expected a number, with K, M, G, T or P")
    if (cores_setting := line.get("Cores") or line.get("CPUs")) and not (
        cores := parse_tasks(cores_setting.value.strip("[]"), 1 << 16) or 0
    ):
        raise cores_setting.error("expected core indexes such as 0-3,8")
    if not re.fullmatch(r"(-?[0-9]{1,4}(,|$))*", text.get("Links", "")):
        raise line["Links"].error("expected a link count for each device, with -1 for the device itself")
    flags = parse_flags(line.get("Flags"))
    return GresDevice(text["Name"], text.get("Type", ""), (), count, cores, text.get("Links", ""), flags)


def _with_declared_type(device: GresDevice, declared_gres: Devices) -> GresDevice:
    """Give a detected GPU the longest declared type that is a substring of its model name, or of its former one."""
    matches = [
        entry.type for entry in declared_gres if entry.name == GPU and entry.type and _has_model(device, entry.type)
    ]
    return replace(device, type=max(matches, key=len), former_type="") if matches else device


def _has_model(device: GresDevice, gres_type: str) -> bool:
    return gres_type.lower() in device.type or gres_type.lower() in device.former_type


def _lacks_gpus_without_proc(gpus: list[GresDevice], declared_gres: Devices, host: GpuHost) -> bool:
    """Return whether GPUs that only NVML finds, as under WSL2, fall short of those declared.

    Releases up to 0.2.0 found none there and trusted the declaration, so an upgrade must not invalidate such a node.
    """
    if not any("nvidia_gpu_env" in gpu.flags for gpu in gpus) or detect_gpus(host, "nvidia"):
        return False
    declared = gres_totals(entry for entry in declared_gres if entry.name == GPU)
    return bool(declared - gres_totals(Device(GPU, type=gpu.type) for gpu in gpus))


def _with_general_flags(device: GresDevice, configured: list[GresDevice]) -> GresDevice:
    """Give a detected GPU the flags of the GPU lines that name no file and match its model."""
    for entry in configured:
        if entry.name == GPU and not entry.files and _has_model(device, entry.type):
            device = replace(device, flags=merge_flags(device.flags, entry.flags))
    return device


def _merge_detected(configured: list[GresDevice], detected_devices: list[GresDevice]) -> list[GresDevice]:
    """Merge configured and detected devices. Values from gres.conf override detected ones."""
    unmatched, devices = list(configured), []
    for device in detected_devices:
        if override := next((entry for entry in unmatched if {*entry.files} <= {*device.files}), None):
            unmatched.remove(override)
            device = replace(
                device,
                flags=merge_flags(device.flags, override.flags),
                former_type="" if override.type else device.former_type,
                **{k: v for k in ("type", "cores", "links") if (v := getattr(override, k))},
            )
        devices.append(device)
    return [*devices, *unmatched]


def _spread_shares(lines: list[GresDevice], gpus: list[GresDevice]) -> list[GresDevice]:
    """Return one shard or MPS entry for every GPU, even an unshared one, spreading unassigned counts evenly."""
    per_gpu, extra = divmod(sum(line.count for line in lines if not line.files), len(gpus) or 1)
    explicit = [sum(line.count for line in lines if line.files and {*line.files} <= {*gpu.files}) for gpu in gpus]
    flags = tuple(flag for line in lines for flag in line.flags)
    return [
        replace(
            gpu,
            name=lines[0].name,
            flags=merge_flags(tuple(flag for flag in gpu.flags if flag in INHERITED_FLAGS), flags),
            count=explicit[n] + per_gpu + (n < extra),
        )
        for n, gpu in enumerate(gpus)
        if lines
    ]
