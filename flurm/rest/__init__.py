"""slurmrestd's documents and operations, without HTTP: `flurm.web.rest` serves them, `--json` prints them.

A *shape* (`shapes`) is a table that says, a row for each key, how a record of Slurm's protocol looks as JSON in which
versions of the API. The row's *kind* (`kinds`) writes the value, reads it, and describes it. So answers, the reading of
requests and the OpenAPI document (`openapi`) come from the same rows (`tables`).

An *operation* (`operations`) is a path with the shapes of its query, body and answer, and a function that asks the
controller or the keeper of accounts in the user's name. None of them decides a right.
"""

TOKEN_HEADER, NAME_HEADER = "X-SLURM-USER-TOKEN", "X-SLURM-USER-NAME"
