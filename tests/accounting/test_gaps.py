"""The choice of a source for missing accounting records, and what a queue offers to other controllers."""

import pytest

from flurm.accounting.errors import Away
from flurm.accounting.gaps import Delivered, Inventory, Lost, next_step
from flurm.accounting.outbox import Outbox, Stretch
from flurm.accounting.reports import Own, Text

ADJACENT, LATER = Stretch("c", 10, 12), Stretch("c", 15, 20)
RECORDS = [(Own.TEXT, Text("digest", bytes(100), True))]


@pytest.mark.parametrize(
    ("inventories", "expected"),
    [
        ({"a": Inventory(queued=ADJACENT)}, ADJACENT),
        ({"a": Inventory(30), "b": Inventory(queued=ADJACENT)}, ADJACENT),
        ({"a": Inventory(30)}, Delivered("a", 20)),
        ({"a": Inventory(30), "b": Inventory(queued=LATER)}, Delivered("a", 15)),
        ({"a": Inventory(10), "b": Inventory(queued=LATER)}, Lost(15)),
    ],
)
def test_next_step_never_skips_queued_records(inventories, expected):
    assert next_step(10, 20, ["a", "b"], inventories) == expected


@pytest.mark.parametrize("answer", [{}, {"b": Inventory(is_final=False)}])
def test_records_are_not_lost_while_a_member_may_have_them(answer):
    with pytest.raises(Away, match="11 to 15 may exist only on b"):
        next_step(10, 20, ["a", "b"], {"a": Inventory(queued=LATER)} | answer)


def test_queue_knows_what_it_holds_and_has_delivered_after_a_restart(tmp_path):
    outbox = Outbox(tmp_path / "queue", "c")
    for index in (3, 6, 9):
        outbox.add(index, 0, RECORDS)
        outbox.save(index + 1)
    outbox.taken(1)
    restarted = Outbox(tmp_path / "queue", "c")
    assert restarted.delivered_index == 4
    assert restarted.first_within(0, 6) == Stretch("c", 4, 6, [(6, 0, RECORDS)], 1)


def test_batch_that_is_cut_to_a_size_covers_only_the_entries_that_it_keeps():
    batch = Stretch("c", 0, 9, [(3, 0, RECORDS), (6, 0, RECORDS)])
    assert Stretch.decode(batch.encode(max_bytes=1)) == Stretch("c", 0, 5, [(3, 0, RECORDS)], 1)
