"""Execution of the programs of helpers.conf, which report and activate this node's changeable features."""

import os

import structlog

from flurm.core.records.nodes import HelperSettings
from flurm.slurm.site_programs import run_site_program

log = structlog.get_logger(__name__)


def query_active(settings: HelperSettings | None) -> tuple[str, ...]:
    """Run each helper program once and return the active features. A program that fails reports none."""
    if settings is None:
        return ()
    output: dict[str, list[str]] = {helper.program: [] for helper in settings.helpers}
    for program, lines in output.items():
        if failure := run_site_program([program], os.environ, settings.exec_time_s, lines):
            log.error("cannot read the active node features from a helper program", reason=failure)
    return tuple(
        helper.feature for helper in settings.helpers if helper.feature in map(str.strip, output[helper.program])
    )


def activate(settings: HelperSettings, features: tuple[str, ...]) -> bool:
    """Run the helper program of each feature until one fails, and return whether all succeeded."""
    for helper in settings.helpers:
        argv = [helper.program, helper.feature]
        if helper.feature in features and (failure := run_site_program(argv, os.environ, settings.exec_time_s)):
            log.error("cannot activate a node feature; not rebooting", feature=helper.feature, reason=failure)
            return False
    return True
