"""Backup files: how they are written, verified, restored and deleted.

There are two formats. `licraft pool save` writes an archive with a running pool's state, and
`licraft setup --uninstall` can leave a cold backup, which is a copy of a stopped server.

    archive, cold    the two formats
    directory        the copy of the pool directory that both have
    contents         `Backup`, which is either format after reading
    usage_log        the usage log in an archive
    verification     whether servers would start from a backup, and which backup to restore
    save             `licraft pool save`
    restore          `licraft pool restore`, and its first half: the pool directory
    restore_state    its second half: the state, the license and the usage log
    retention        which daily backups are deleted
    reminder         the reminder to back up after a change

Servers never open these files. They export and import only the replicated state
(`server.admin.changes.backups`), by rules that all replicas must apply alike (`core.pool.backup`,
`core.rules.restore`).
"""
