"""Stored copies of a user's directory tree on another host, in generations.

A *holder* keeps a copy under a name, as immutable *blobs* of at most 4 MiB, and never interprets the tree's paths. A
blob is a pack of small files, a chunk of a large one, or a page of the sorted listing. A *generation* is a list of such
pages. It becomes current in one step, once the holder has every blob on disk. A blob is named by the hash of its
content, so every reader checks it, only changes are sent, and an interrupted copy continues where it stopped.

Everything reaches a holder through a `calls.Call`, a function that performs one operation of `store.Store` on one copy:

    with Pipeline(exchange) as call:              # exchange: bytes -> bytes, such as a `StoredCopy` request to a node
        call({"do": "open", "owner": "alice"}, b"")
        sending.send_tree(directory, call)        # as the user; raises sending.ChangedError if the tree changes
    head = listing.read_head(call)
    restoring.restore_tree(call, head.pages, elsewhere)    # as the user
    sending.mirror(call, head, call_of_another_holder)

    calls      requests, errors, and the pipeline that keeps several blobs in flight
    listing    the entries of a tree, from the disk or from a generation
    blobs      the names of blobs, and the check of each one that is read
    store      the holder's side, with its reserve of free space
    blob_files the holder's files: shared within one user's copies, and set aside when damaged
    sending    makes a generation
    pauses     finds the moments at which a tree that is in use can be copied
    restoring  reads a generation
    holders    reads a generation that several holders have
    resuming   continues an interrupted restore within a file

Memory grows with the largest directory and the numbers of directories and blobs, and not with the size of a file.
`flurm.node.copies.service` serves a node's store and decides who may use it. This package may import only `flurm.util`.
"""
