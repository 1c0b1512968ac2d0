"""Helpers that `unit/core/test_reconfigure.py` shares with other test modules."""

from flurm.bridge import configure
from tests.support.scheduling.site import load_config


def reconfigure(site, *lines, at_start=False):
    site.execute(configure.build_configure_command(load_config(*lines), now_s=site.now_s, keep_changes=at_start))
    site.wait()
