"""`sacctmgr list federation`: one row per member cluster, or one for an empty federation.

With `tree`, each federation has its own row above those of its clusters.
"""

from typing import Any

from flurm.client.accounting import table
from flurm.client.sacctmgr.fields import FEATURES, FED_STATE
from flurm.client.sacctmgr.parser import ParsedCommand

_DEFAULT_FORMAT = "federation,cluster,id%2,features,fedstate"


def show(command: ParsedCommand, federations: list[Any], options: dict[str, str | None]) -> None:
    """Print the federations and their clusters as a table."""
    columns = (
        table.Column("Federation", 10, lambda row: row[0] and row[0].name),
        table.Column("Cluster", 10, lambda row: row[1] and row[1].name),
        table.Column("ID", 6, lambda row: row[1] and row[1].fed_id),
        table.Column("Features", 20, lambda row: row[1] and FEATURES.format(row[1].fed_feature_list, command.client)),
        table.Column("FedState", 12, lambda row: row[1] and FED_STATE.format(row[1].fed_state, command.client)),
        table.Column("FedStateRaw", 11, lambda row: row[1] and row[1].fed_state),
    )
    selected = table.select_columns(",".join(command.filters.get("format", ())) or _DEFAULT_FORMAT, columns)
    shows_clusters = any(item.title != "Federation" for item in selected)
    rows: list[tuple[Any, Any]] = []
    for item in federations:
        members = sorted(item.cluster_list or (), key=lambda member: member.name) if shows_clusters else []
        if "tree" in command.switches or not members:
            rows += [(item, None), *((None, member) for member in members)]
        else:
            rows += [(item, member) for member in members]
    table.print_table(selected, rows, options)
