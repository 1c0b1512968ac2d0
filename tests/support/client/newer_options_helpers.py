"""Helpers that `unit/client/test_newer_options.py` shares with other test modules."""

from types import SimpleNamespace

from flurm.client.scontrol import command as scontrol
from flurm.config.records import Config


def sent_by_scontrol(line):
    """Run an scontrol command line against a fake controller and return the first request."""
    sent = []
    controller = SimpleNamespace(config=Config(), request=lambda msg_type, record: sent.append(record))
    assert scontrol.run(line.split(), lambda: controller) == 0
    return sent[0]
