"""The slurmrestd-compatible API, independent of HTTP. `flurm.web.rest_api.routes` serves it and `--json` prints it.

Start with record_codec.py. A `RecordCodec` is a table with one `Row` per JSON key that maps a Slurm protocol record to
JSON in each API version. Each row's codec (codecs.py) writes, reads and describes one value. Responses, request parsing
and the OpenAPI document (openapi.py) therefore all derive from the same rows, in `tables`.

An `Operation`, in `operations`, combines a path, the codecs of its query, body and response, and a handler. Handlers
call the controller or the accounting service as the user, and make no authorization decisions themselves.

This package may import `flurm.net` and the layers below it. The server is in `flurm.web.rest_api`.
"""

TOKEN_HEADER, NAME_HEADER = "X-SLURM-USER-TOKEN", "X-SLURM-USER-NAME"
