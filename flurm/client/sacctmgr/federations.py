"""`sacctmgr list federation`: a line for each cluster of each, or one for a federation that has none."""

from __future__ import annotations

from typing import Any

from flurm.client.accounting import table
from flurm.client.sacctmgr.sentence import Sentence
from flurm.client.sacctmgr.values import FEATURES, FED_STATE

__all__ = ["show"]


def show(said: Sentence, found: list[Any], options: dict[str, str | None]) -> None:
    """Print these."""
    columns = (
        table.Column("Federation", 10, lambda row: row[0].name),
        table.Column("Cluster", 10, lambda row: row[1] and row[1].name),
        table.Column("ID", 2, lambda row: row[1] and row[1].fed_id),
        table.Column("Features", 20, lambda row: row[1] and FEATURES.shown(row[1].fed_feature_list, said.asked)),
        table.Column("FedState", 12, lambda row: row[1] and FED_STATE.shown(row[1].fed_state, said.asked)),
    )
    rows = [(each, one) for each in found for one in sorted(each.cluster_list or (), key=lambda c: c.name) or [None]]
    table.show(table.chosen(",".join(said.which.get("format", ())), columns) or columns, rows, options)
