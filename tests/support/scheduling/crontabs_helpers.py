"""Helpers that `unit/scheduling/test_crontabs.py` shares with other test modules."""

from flurm.client.scrontab.parser import parse_crontab
from protocol import messages as wire
from protocol.constants import MessageType
from tests.support.scheduling.site import ALICE

SCRON_ENABLED, UPDATE_CRONTAB = "ScronParameters=enable", MessageType.REQUEST_UPDATE_CRONTAB


def crontab_request(text, owner=ALICE):
    return wire.CrontabUpdateRequest(text, wire.JobDescriptionList([*parse_crontab(text, "/tmp")]), owner, owner)
