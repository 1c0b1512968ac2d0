"""`sacctmgr list federation`: a line for each cluster of each, or one for a federation that has none.

As a `tree`, every federation has a line of its own above those of its clusters.
"""

from __future__ import annotations

from typing import Any

from flurm.client.accounting import table
from flurm.client.sacctmgr.sentence import Sentence
from flurm.client.sacctmgr.values import FEATURES, FED_STATE

__all__ = ["show"]

_USUAL = "federation,cluster,id%2,features,fedstate"


def show(said: Sentence, found: list[Any], options: dict[str, str | None]) -> None:
    """Print these."""
    columns = (
        table.Column("Federation", 10, lambda row: row[0] and row[0].name),
        table.Column("Cluster", 10, lambda row: row[1] and row[1].name),
        table.Column("ID", 6, lambda row: row[1] and row[1].fed_id),
        table.Column("Features", 20, lambda row: row[1] and FEATURES.shown(row[1].fed_feature_list, said.asked)),
        table.Column("FedState", 12, lambda row: row[1] and FED_STATE.shown(row[1].fed_state, said.asked)),
        table.Column("FedStateRaw", 11, lambda row: row[1] and row[1].fed_state),
    )
    chosen = table.chosen(",".join(said.which.get("format", ())) or _USUAL, columns)
    of_clusters = any(each.title != "Federation" for each in chosen)
    rows: list[tuple[Any, Any]] = []
    for each in found:
        members = sorted(each.cluster_list or (), key=lambda one: one.name) if of_clusters else []
        if "tree" in said.wishes or not members:
            rows += [(each, None), *((None, one) for one in members)]
        else:
            rows += [(each, one) for one in members]
    table.show(chosen, rows, options)
