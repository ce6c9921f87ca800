"""Code that commands share: the options that name a pool, tables, messages and files."""
