"""The QOS page, which lists each QOS with its limits."""

from typing import Any

from flurm.client.accounting.connection import AccountingClient
from flurm.web.pages import registry
from flurm.web.pages.queue import PAGE_SIZE
from flurm.web.pages.request import PageRequest
from protocol.constants import DbdMessageType
from protocol.messages import DbQosCond


async def gather(page: PageRequest) -> None:
    """Fetch one page of QOS as the logged-in user. Raises PageError."""

    def fetch(client: AccountingClient) -> dict[str, Any]:
        records = sorted(client.fetch_items(DbdMessageType.DBD_GET_QOS, DbQosCond()), key=lambda record: record.name)
        offset = page.list_offset(len(records), PAGE_SIZE)
        rows = [
            (record.name, registry.format_settings(registry.QOS_SETTINGS, record, client))
            for record in records[offset : offset + PAGE_SIZE]
        ]
        return {"rows": rows, "offset": offset, "total": len(records)}

    await registry.gather_listing(page, fetch)


def view(page: PageRequest) -> dict[str, Any]:
    """Return the template values of the QOS page."""
    return page.gathered | {"per_page": PAGE_SIZE}
