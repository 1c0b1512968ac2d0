"""The network topologies of a cluster without a slurm.conf.

The key `topology_yaml` of flurm.toml holds the text of a topology.yaml. Unlike a file, a key is replicated, versioned
and backed up with the other settings of a managed cluster, so all controllers use the same topology.
"""

import os
from pathlib import Path

from flurm.config.errors import ConfigError, closest_match
from flurm.config.records import Config
from flurm.config.toml_source import TomlSource
from flurm.config.topology import FILE, YAML_FILE, build_topologies
from flurm.core.records.topology import Topology
from flurm.core.select.topology_units import UnitAssignment

KEY = "topology_yaml"


def read_topologies(file: TomlSource, config: Config, warnings: list[str]) -> tuple[Topology, ...]:
    """Return the topologies of `topology_yaml`, and check the references to them. Raises ConfigError."""
    if (text := file.table.get(KEY)) is None:
        warnings += [f"{name} has no effect without a slurm.conf; set {KEY}" for name in _ignored_sources(config)]
        warnings += [f"{error}; the setting is ignored" for error in _find_invalid_references(file, config, ())]
        return ()
    if not isinstance(text, str) or ":" not in text:
        raise file.error(f'expected the contents of a {YAML_FILE}, as in {KEY}="$(cat {YAML_FILE})"', (KEY,))
    topologies = build_topologies(text, KEY, None, warnings)
    if errors := _find_invalid_references(file, config, topologies):
        raise ConfigError.combine(errors)
    return topologies


def _ignored_sources(config: Config) -> list[str]:
    """Return the setting and the files that would define a topology under a slurm.conf."""
    paths = [Path(config.source).with_name(name) for name in (YAML_FILE, FILE)] if config.source else []
    has_plugin = (config.topology_plugin or "").endswith(("tree", "block"))
    files = [str(path) for path in paths if os.access(path, os.F_OK)]
    return ["TopologyPlugin", *files] if has_plugin else files


def _find_invalid_references(file: TomlSource, config: Config, topologies: tuple[Topology, ...]) -> list[ConfigError]:
    """Return an error for each `topology` key of a node or partition that does not fit the topologies."""
    assignment = UnitAssignment(topologies, {node.name: node.topology for node in config.nodes if node.topology})
    errors = [file.error(problem, ("nodes",), setting) for setting, problem in assignment.errors.items()]
    names = [topology.name for topology in topologies]
    for index, partition in enumerate(config.partitions):
        if (name := partition.topology) and name not in names:
            path = ("partitions", index, "topology")
            errors.append(file.error(f"{KEY} defines no such topology", path, name, closest_match(name, names)))
    return errors
