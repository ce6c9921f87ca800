"""Replication: one log of committed commands, the same on every server of the pool.

The rest of licraft uses the contract in `engine`, and knows neither Raft nor PySyncObj, the library
that implements it. Begin reading at `pysyncobj_engine`; `docs/engine.rst` explains the whole.

    turns                                 one turn: tick, sync, send
    guards, elections, membership         a SyncObj without PySyncObj's faults
    library                               PySyncObj's options, private names and callbacks
    journal, snapshot, files              the files on disk
    peer_transport, peer_connection,      connections and messages to other servers
    listener, messages, address_book
"""
