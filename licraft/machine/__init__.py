"""The machine's sockets, names, files and timers, for servers and clients.

`waiting` waits for addresses and files at boot, `listening` opens sockets, `look_ups` resolves
names, `certificates` reads TLS files, and `timers` lets an idle machine sleep. Begin reading at
`waiting.when_there`.
"""
