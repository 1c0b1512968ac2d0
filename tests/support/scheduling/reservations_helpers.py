"""Helpers that `unit/scheduling/test_reservations.py` shares with other test modules."""

from protocol import messages as wire
from protocol.constants import MessageType


def list_reservations(site, uid):
    return site.send_rpc(MessageType.REQUEST_RESERVATION_INFO, wire.ReservationInfoRequest(), uid)[1].reservation_array
