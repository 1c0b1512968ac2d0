"""Directory trees: how they are read, stored on another host, and written. This package knows nothing about jobs.

A tree is a sorted *listing* of entries, and *blobs* of content that are named by their hash. Snapshots, copies and data
sets are such trees, with different holders and lifetimes. Every transfer reads *pieces* from a `Source` and gives them
to the `Writer`:

    with Pipeline(exchange) as call:                  # exchange: bytes -> bytes, such as a request to a node
        call(Open("alice"))
        head = sending.send_tree(Tree(directory), call)  # as the user
    restoring.restore_tree(StoredTree(call, head.pages), elsewhere)

    listing     entries, and the pages that store them
    blobs       the names of blobs, and the check of each one that is read
    messages    the typed requests for a holder and for a live directory
    calls       how a request travels, and its errors
    walking     the only reader of directories
    writing     the only writer of directories
    source      what all trees have in common, and the choice of a part
    stored      a generation on a holder as a source
    live        a directory on a node as a source, or as a `destination`, in the bounded pages of `rows`
    snapshots   the listing of a code snapshot
    sending     makes generations from a directory, with the blobs of `packing`
    instants    makes generations from a directory that is in use
    restoring   makes a directory equal to a generation, with `removing`
    store       the holder's side, with `blob_files` and `head_files`
    holders     reads a generation that several holders have, and gives it to another

A holder never interprets a tree's paths. A *generation* is a list of pages, which becomes current in one step once the
holder has every blob on disk. Memory does not grow with the size of a file.
"""
