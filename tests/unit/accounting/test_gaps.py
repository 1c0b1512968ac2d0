"""Tests of choosing a source for missing accounting records, and of the batches a queue offers to peers."""

import pytest

from flurm.accounting.errors import AccountingUnavailableError
from flurm.accounting.event_types import FlurmEventType, JobText
from flurm.accounting.gaps import DeliveredRange, GapInventory, LostRange, choose_gap_source
from flurm.accounting.outbox import EventBatch, Outbox

ADJACENT, LATER = EventBatch("c", 10, 12), EventBatch("c", 15, 20)
RECORDS = [(FlurmEventType.TEXT, JobText("digest", bytes(100), True))]


@pytest.mark.parametrize(
    ("inventories", "expected"),
    [
        ({"a": GapInventory(queued=ADJACENT)}, ADJACENT),
        ({"a": GapInventory(30), "b": GapInventory(queued=ADJACENT)}, ADJACENT),
        ({"a": GapInventory(30)}, DeliveredRange("a", 20)),
        ({"a": GapInventory(30), "b": GapInventory(queued=LATER)}, DeliveredRange("a", 15)),
        ({"a": GapInventory(10), "b": GapInventory(queued=LATER)}, LostRange(15)),
    ],
)
def test_next_step_never_skips_queued_records(inventories, expected):
    assert choose_gap_source(10, 20, ["a", "b"], inventories) == expected


@pytest.mark.parametrize("reply", [{}, {"b": GapInventory(is_final=False)}])
def test_records_are_not_lost_while_a_member_may_have_them(reply):
    with pytest.raises(AccountingUnavailableError, match="11 to 15 may exist only on b"):
        choose_gap_source(10, 20, ["a", "b"], {"a": GapInventory(queued=LATER)} | reply)


def test_queue_restores_contents_and_delivered_index_after_restart(tmp_path):
    outbox = Outbox(tmp_path / "queue", "c")
    for index in (3, 6, 9):
        outbox.add(index, 0, RECORDS)
        outbox.save(index + 1)
    outbox.mark_delivered(1)
    restarted = Outbox(tmp_path / "queue", "c")
    assert restarted.delivered_index == 4
    assert restarted.first_within(0, 6) == EventBatch("c", 4, 6, [(6, 0, RECORDS)], 1)


def test_truncated_batch_covers_only_its_remaining_entries():
    batch = EventBatch("c", 0, 9, [(3, 0, RECORDS), (6, 0, RECORDS)])
    assert EventBatch.decode(batch.encode(max_bytes=1)) == EventBatch("c", 0, 5, [(3, 0, RECORDS)], 1)
