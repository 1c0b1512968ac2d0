"""Validation, on the controller, of configuration files that only nodes use, such as gres.conf.

Nodes do not reply to a reconfigure request: on an error flurmd keeps its old configuration and slurmd exits. The
controller therefore first checks its own copies, which most sites share with or serve to their nodes.
"""

import os
from collections.abc import Collection
from pathlib import Path

from flurm.config.errors import ConfigError
from flurm.config.records import Config
from flurm.config.slurmconf import Grammar, parse_file
from flurm.config.slurmconf.companions import CGROUP_CONF, GRES_CONF, JOB_CONTAINER_CONF, OCI_CONF
from flurm.node.gres.conf import gres_conf_errors


def node_config_grammars(config: Config) -> tuple[Grammar, ...]:
    """Return the grammars of the auxiliary files that nodes read under this configuration."""
    has_private_dirs = (config.namespace_type or config.job_container_type or "").endswith("tmpfs")
    files = GRES_CONF, CGROUP_CONF, OCI_CONF
    return (*files, JOB_CONTAINER_CONF) if has_private_dirs else files


def check_node_config_files(config: Config, flurmd_nodes: Collection[str]) -> None:
    """Raise ConfigError if gres.conf, cgroup.conf, oci.conf or job_container.conf is invalid.

    `flurmd_nodes` run flurmd, which accepts fewer gres.conf values than slurmd.
    """
    if not (main_config := config.slurm_conf or config.source):
        return
    errors: list[ConfigError] = []
    for grammar in node_config_grammars(config):
        # A file that only root can read is left for the nodes to check.
        if (path := Path(main_config).with_name(grammar.file)).is_file() and os.access(path, os.R_OK):
            parsed = parse_file(str(path), grammar)
            errors += parsed.errors or (
                gres_conf_errors(parsed, flurmd_nodes) if grammar is GRES_CONF and flurmd_nodes else ()
            )
    if errors:
        raise ConfigError.combine(errors)
