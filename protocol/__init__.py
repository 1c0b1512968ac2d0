"""The Slurm wire protocol, implemented without I/O.

This package converts between bytes and records. It uses no cluster state, sockets or clock. Start reading at `frame`
and `codec`. From the outermost layer inwards:

- `frame`: length prefix, header, credential and body.
- `auth`: authentication of the sender.
- `codec`: conversion between message bodies and records.
- `messages`: the record definitions.
- `schema` and `compiler`: layout tables and their compilation to code.
- `wire`: values with a special encoding, such as bitmaps and addresses.
- `constants`, `versions` and `errors`: shared definitions.

In addition, `credential` handles job and step credentials and `hostlist` handles hostlist expressions.

From the rest of FLURM, this package imports only `flurm.util`.
"""
