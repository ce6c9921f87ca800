"""Raft replication, which gives every server in the pool the same log of commands.

The rest of licraft uses only the interfaces in `engine`, and depends on neither Raft nor PySyncObj,
the library that implements it. Start reading at `pysyncobj_engine`. `docs/internals/engine.rst`
explains the design, and lists the PySyncObj defects that comments here cite as S1, L4 and so on.

    replicated_objects                     the allocation table and license file on PySyncObj
    driver                                 one engine iteration: tick, sync, send
    pysyncobj_guards, election_guards,     a SyncObj subclass that works around the defects
    membership_guards
    pysyncobj_adapter                      PySyncObj's options, private names and callbacks
    journal, snapshot, data_directory      the files on disk
    inspection                             reading those files without changing them
    peer_transport, peer_connection,       connections and messages between servers
    peer_listener, peer_messages,
    address_book
"""
