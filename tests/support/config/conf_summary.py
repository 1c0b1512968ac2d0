"""Comparable, diff-friendly summaries of how slurmctld and FLURM interpret a slurm.conf.

The sample files in tests/data/slurmconf each represent one kind of site. `NAME.topology` and `NAME.gres` are companion
files, and `NAME.d` is an included directory.

A summary has the keys "config", "nodes" and "partitions". A recorded "config" holds the fields that differ from those
of the minimal file. Node and partition records hold their non-default fields, and nodes that differ only in name and
address are merged. record_conf_summary.py records summaries from slurmctld 22.05 and 24.11. `summarize_flurm` builds
FLURM's without starting a process.
"""

import functools
import json
from collections.abc import Iterable
from itertools import groupby
from pathlib import Path
from typing import Any

import msgspec

from flurm.bridge import configure
from flurm.bridge.info import config as show_config
from flurm.bridge.info import nodes as show_nodes
from flurm.bridge.info import partitions as show_partitions
from flurm.config import Machine, load
from flurm.config.slurmconf import read_slurm_conf
from flurm.core.apply import apply
from protocol.codec import decode_body, pack, unpack
from protocol.constants import MessageType, ShowFlag
from protocol.frame import decode_frame
from protocol.hostlist import fold
from protocol.messages import NodeInfo, PartitionInfo
from tests.support.core.world import EMPTY_CLUSTER

DATA = Path(__file__).parents[2] / "data" / "slurmconf"
RELEASES = {"22.05": 0x2600, "24.11": 0x2A00}
BASELINE = "minimal"
SHOW_ALL = int(ShowFlag.ALL)

RUNTIME_FIELDS = ("last_update", "boot_time", "hash_val", "version", "slurm_conf")
"""Fields of the configuration response that do not come from the file."""
NODE_RUNTIME_FIELDS = ("boot_time", "last_busy", "slurmd_start_time", "reason_time")
NODE_ADDRESS_FIELDS = ("name", "node_hostname", "node_addr", "port")

ConfSummary = dict[str, Any]


def sample_names() -> list[str]:
    """Return the names of the sample slurm.conf files."""
    return sorted(path.stem for path in DATA.glob("*.conf"))


def sample_path(name: str) -> Path:
    """Return the path of a sample slurm.conf."""
    return DATA / f"{name}.conf"


def controller_host(name: str) -> str:
    """Return the host name of a sample's first controller."""
    last = read_slurm_conf(str(sample_path(name))).effective_settings()
    hosts = read_slurm_conf(str(sample_path(name))).occurrences("SlurmctldHost")
    setting = hosts[0] if hosts else last["ControlMachine"]
    return setting.value.partition("(")[0]


@functools.cache
def load_recorded(release: str) -> dict[str, ConfSummary]:
    """Return the summaries recorded from slurmctld, by sample. A rejected file has {"refused": log lines}."""
    return json.loads((DATA / f"{release}.json").read_text())


def summarize_flurm(name: str, release: str, directory: Path) -> ConfSummary:
    """Return FLURM's summary of a sample for clients of `release`. `directory` is for temporary files."""
    toml = directory / "flurm.toml"
    toml.write_text(f'[flurm]\nslurm_conf = "{sample_path(name)}"\nmunge_socket = "/run/munge/munge.socket.2"\n')
    config = load(toml, machine=Machine(hostname=controller_host(name)))
    if release != "22.05":  # Recording the newer release required this cgroup.conf setting.
        config = msgspec.structs.replace(config, cgroup={"CgroupPlugin": "disabled"})
    cluster = apply(EMPTY_CLUSTER, configure.build_configure_command(config, now_s=1, keep_changes=True))[0]
    version = RELEASES[release]
    build_info = show_config.build_info(config, version, 1, started_s=1, next_job_id=config.first_job_id)
    order = [item.name for item in config.partitions]
    nodes = show_nodes.nodes_response(cluster, version, SHOW_ALL, 1, lambda name: None)
    partitions = show_partitions.partitions_response(cluster, order, SHOW_ALL, 1, version=version)
    return summarize(*(unpack(type(item), pack(item, version), version) for item in (build_info, nodes, partitions)))


def summarize_frames(frames: Iterable[bytes]) -> ConfSummary:
    """Return the summary of a controller's three responses, given as length-prefixed frames."""
    bodies = []
    for raw in frames:
        frame = decode_frame(raw[4:])
        bodies.append(decode_body(MessageType(frame.msg_type), frame.body, frame.version))
    return summarize(*bodies)


def summarize(config: Any, nodes: Any, partitions: Any) -> ConfSummary:
    """Return the summary of the three responses, with all configuration fields."""
    return {
        "config": {key: value for key, value in to_json_dict(config).items() if key not in RUNTIME_FIELDS},
        "nodes": merge_nodes(nodes.node_array),
        "partitions": [non_default_fields(partition, PartitionInfo()) for partition in partitions.partition_array],
    }


def to_json_dict(record: Any) -> dict[str, Any]:
    """Convert a record to plain JSON values."""
    return json.loads(msgspec.json.encode(record, enc_hook=str))


def non_default_fields(record: Any, default: Any) -> dict[str, Any]:
    """Return the fields of `record` that differ from those of `default`."""
    defaults = to_json_dict(default)
    return {key: value for key, value in to_json_dict(record).items() if value != defaults[key]}


def merge_nodes(records: Iterable[Any]) -> list[dict[str, Any]]:
    """Merge consecutive node records that differ only in name and address."""

    def shared_fields(record: Any) -> dict[str, Any]:
        fields = non_default_fields(record, NodeInfo())
        return {key: value for key, value in fields.items() if key not in (*NODE_ADDRESS_FIELDS, *NODE_RUNTIME_FIELDS)}

    merged = []
    for common, group in groupby((node for node in records if node is not None and node.name), shared_fields):
        members = list(group)
        addresses = {key: fold([str(getattr(node, key)) for node in members]) for key in NODE_ADDRESS_FIELDS}
        merged.append(addresses | common)
    return merged


def relative_to_baseline(summary: ConfSummary, baseline: ConfSummary) -> ConfSummary:
    """Return `summary` with only the configuration fields that differ from the baseline."""
    defaults = baseline["config"]
    return summary | {"config": {key: value for key, value in summary["config"].items() if value != defaults[key]}}


def differences(name: str, release: str, actual: ConfSummary) -> dict[str, tuple[object, object]]:
    """Return the unexpected differences from the recording, as field path -> (FLURM's value, Slurm's value)."""
    expected, baseline = load_recorded(release)[name], load_recorded(release)[BASELINE]
    rows = [("config", "", actual["config"], baseline["config"] | expected["config"])]
    for kind in ("nodes", "partitions"):
        actual_by_name, second = ({item["name"]: item for item in first[kind]} for first in (actual, expected))
        rows += [
            (kind, item, actual_by_name.get(item, {}), second.get(item, {}))
            for item in dict.fromkeys([*actual_by_name, *second])
        ]
    return {
        ".".join(filter(None, (kind, label, field))): (first.get(field), second.get(field))
        for kind, label, first, second in rows
        for field in dict.fromkeys([*first, *second])
        if first.get(field) != second.get(field)
        and (kind, field) not in KNOWN_DIFFERENCES[release]
        and (name, kind, field) not in KNOWN_FILE_DIFFERENCES[release]
    }


_COMMON_DIFFERENCES = {("nodes", "reason_uid"), ("nodes", "core_spec_cnt"),
          ("nodes", "cpu_spec_list"), ("nodes", "mem_spec_limit"),
          ("partitions", "job_defaults_list")}  # fmt: skip
KNOWN_DIFFERENCES = {
    "22.05": _COMMON_DIFFERENCES | {("config", "priority_type"), ("config", "select_type"),
                                    ("config", "select_type_param"),
                       ("nodes", "select_nodeinfo")},
    "24.11": _COMMON_DIFFERENCES | {("config", "mpi_conf")},
}  # fmt: skip
"""Fields that may differ in any file: release -> (section, field). docs/reference/slurm-conf.md gives the reasons."""

_COMMON_FILE_DIFFERENCES = {
    ("flags", "config", "cpu_freq_def"), ("flags", "config", "cpu_freq_govs"),
    ("hardware", "nodes", "cpus_efctv"), ("hardware", "nodes", "tres_fmt_str"),
    ("hardware", "partitions", "tres_fmt_str"),
    ("gpu", "nodes", "tres_fmt_str"), ("gpu", "partitions", "tres_fmt_str"),
    ("control-machine", "nodes", "node_state"),
    ("memory-limits", "partitions", "max_mem_per_cpu"),
}  # fmt: skip
KNOWN_FILE_DIFFERENCES = {
    "22.05": _COMMON_FILE_DIFFERENCES | {("cloud", "config", "reconfig_flags"), ("resources", "nodes", "gres")},
    "24.11": _COMMON_FILE_DIFFERENCES | {("scheduler", "config", "conf_flags"), ("cloud", "config", "private_data"),
                       ("odd-style", "config", "unkillable_timeout"), ("whole-nodes", "nodes", "select_nodeinfo")},
}  # fmt: skip
"""Fields that differ in specific files: release -> (file, section, field)."""

SKIPPED_SECTIONS = {"22.05": {"states": ("nodes",)}, "24.11": {"states": ("nodes",)}}
"""Sections that are not compared, because unregistered nodes are UNKNOWN regardless of the file."""
UNRECORDED_FILES = {"24.11": {"multifactor": "24.11.5 crashes on this file", "large": "24.11.5 did not answer"}}
"""Files that have no recording for a release, with the reason."""
