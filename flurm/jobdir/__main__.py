"""The entry point of the unpacker (`flurm.jobdir.unpack`). Its imports delay the job, so it defers most."""

import os

from flurm.client.startup import prepare_command

if __name__ == "__main__":
    prepare_command("unpack")

    from flurm.jobdir.unpack import main

    os._exit(main())  # Its only output is line-buffered.
